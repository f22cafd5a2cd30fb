"""Leave for a ready answer (INV-30): whether `Access` would allow a plain read, now and whenever it comes again.

It is told without waiting, by the functions of `Access`. Conditions of policies are shown only what is steady; where
one asks for anything else there is no leave, and the handler decides. Nothing is refused here.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum

from gateway.handlers.access import acl_of, by_policies, policy_of
from gateway.handlers.callers import Client
from gateway.plain import Reading
from gateway.proxies import Proxies
from gateway.s3 import acls
from gateway.s3.actions import Need, needs
from gateway.s3.errors import S3Error
from gateway.s3.policies import Request
from gateway.s3.policy_context import SteadyContext, Unsteady, request_context
from objstore.engine.types import BucketInfo


class Leave(Enum):
    NONE = "none"
    THIS_PEER = "this peer"  # a policy has asked where the request is from, or whether by TLS
    ANY_PEER = "any peer"


class Leaves:
    """`peer`: the other end of the connection."""

    def __init__(self, proxies: Proxies) -> None:
        self._proxies = proxies

    def to_read(self, asked: Reading, peer: Client, bucket: BucketInfo, acl: str) -> Leave:
        """An object with this ACL."""
        if asked.caller.is_root and policy_of(bucket)[0] is None:
            return Leave.ANY_PEER
        target = asked.target
        wanted = needs(asked.operation, target.bucket, target.key, target.query, asked.headers)
        return self._for(wanted, asked, peer, bucket, acl)

    def to_know(self, asked: Reading, peer: Client, bucket: BucketInfo) -> bool:
        """True: `Access.may_know` would pass."""
        if asked.caller.is_root:
            return True
        return self._for([Need("s3:ListBucket", bucket.name)], asked, peer, bucket, "") is not Leave.NONE

    def _for(self, wanted: Iterable[Need], asked: Reading, peer: Client, bucket: BucketInfo, acl: str) -> Leave:
        caller, context = asked.caller, SteadyContext(lambda: self._context(asked, peer))
        for need in wanted:
            request = Request(need.action, need.resource, caller.principal, context)
            try:
                decision, _ = by_policies(caller, request, *policy_of(bucket))
            except (Unsteady, S3Error):
                return Leave.NONE
            if not (decision.allowed if decision is not None else _is_granted(need, asked, bucket, acl)):
                return Leave.NONE
        return Leave.THIS_PEER if context.was_asked_of_connection else Leave.ANY_PEER

    def _context(self, asked: Reading, peer: Client) -> dict[str, tuple[str, ...]]:
        """With any time: that is not steady."""
        client, query, who = self._proxies.client_in(peer, asked.headers), asked.target.query, asked.caller.principal
        return request_context(
            query, asked.headers, asked.auth, who, remote=client.remote, secure=client.secure, now_ms=0
        )


def _is_granted(need: Need, asked: Reading, bucket: BucketInfo, acl: str) -> bool:
    """By the ACL of the object."""
    right = acls.right_for(need.action)
    if right is None or not right.of_object or acl_of(bucket) is None:
        return False
    return acls.permits(acl, right.permission, signed=asked.caller.principal is not None)
