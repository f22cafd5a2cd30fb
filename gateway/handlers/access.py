"""Whether somebody may: the one place where requests are authorised.

The keys of the configuration are the root of the account: it may do everything that the policy of the bucket does not
deny, and nothing can keep it from that policy itself. A user may do what a policy of theirs, or of the bucket, allows
and none denies; whoever does not sign, what the policy of the bucket allows to everybody. What no policy
allows or denies the ACL of the bucket or object may grant, where ACLs count.
A session may do what its role, or its user, may; if it was given a policy of its own, only what that allows as well,
and what the policy of the bucket allows to that very session.
What a bucket allows may be as old as the gateway's memory of it, but is never that of an earlier bucket of its name.
What policies ask is collected only if there is a policy to ask, and tags of an object only if one asks for them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

from gateway.handlers.callers import Caller, Client
from gateway.port import Engine
from gateway.s3 import acls, policies
from gateway.s3.actions import Need, needs, of_object
from gateway.s3.errors import S3Error
from gateway.s3.operations import Operation
from gateway.s3.policies import Decision, Policy, Request
from gateway.s3.policy_context import request_context, tag_context, tag_values
from gateway.s3.sigv4 import Auth
from gateway.s3.target import Target
from objstore.engine.types import BucketInfo, ObjectInfo
from objstore.model import bucketconfig
from objstore.model.errors import NoSuchBucket, NotFound
from objstore.model.identity import BucketAcl, BucketPolicy, PublicAccessBlock
from objstore.model.ids import BucketId

# A root that locked itself out could not undo it otherwise.
_OF_ROOT = frozenset(("s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"))
_TELLING = frozenset((
    Operation.GET_OBJECT, Operation.HEAD_OBJECT, Operation.GET_OBJECT_ATTRIBUTES, Operation.GET_OBJECT_TAGGING,
    Operation.GET_OBJECT_RETENTION, Operation.GET_OBJECT_LEGAL_HOLD, Operation.GET_OBJECT_ACL,
))  # fmt: skip
_DEFERRED = frozenset((Operation.POST_OBJECT,))  # who asks stands in the body
_SAID_IN_BODY = frozenset(  # their handlers check, once it is read
    (Operation.PUT_OBJECT_TAGGING, Operation.PUT_OBJECT_RETENTION, Operation.PUT_OBJECT_LEGAL_HOLD)
)
_NO_POLICY = None, PublicAccessBlock()
_ROOT_MAY = Decision(allowed="the root of the account")


_Name = tuple[str, str, str | None]  # bucket, key, version


class Access:
    """What one request may do."""

    def __init__(
        self,
        engine: Engine,
        client: Client,
        target: Target,
        headers: Mapping[str, str],
        auth: Auth,
        caller: Caller,
        now_ms: int,
    ) -> None:
        self._engine = engine
        self._client = client
        self._target = target
        self._headers = headers
        self._auth = auth
        self.caller = caller
        self._now_ms = now_ms
        self._context: dict[str, tuple[str, ...]] | None = None
        self._said: dict[str, tuple[str, ...]] = {}  # by the body
        self.bucket: BucketInfo | None = None  # that was looked at last, as of the check of this request
        self._seen: dict[_Name, str] = {}  # whose ACL allows what no policy does, with which grant
        self._looked: dict[_Name, ObjectInfo | NotFound] = {}  # what was decided on
        self._looking: tuple[Operation, BucketInfo, Callable[[], Awaitable[ObjectInfo]]] | None = None
        self._ids: dict[str, BucketId] = {}  # of buckets that were read anew for this request

    async def check_operation(self, operation: Operation) -> None:
        """Before the handler. S3Error AccessDenied."""
        if operation in _DEFERRED:
            return
        target = self._target
        self._looked.clear()  # a copy to itself asks again
        wanted = needs(operation, target.bucket, target.key, target.query, self._headers)
        if operation in _SAID_IN_BODY and await self._asks_of_body(wanted[0]):
            return
        for need in wanted:
            await self.check(need)

    async def check_body(
        self, operation: Operation, said: Mapping[str, str], tags: Mapping[str, str] | None = None
    ) -> None:
        """`said`: condition keys, and their values in the body. S3Error AccessDenied."""
        self._said = {key: (value,) for key, value in said.items()}
        target = self._target
        for need in needs(operation, target.bucket, target.key, target.query, self._headers):
            await self.check(need, tags)

    async def _asks_of_body(self, need: Need) -> bool:
        of_bucket, _ = await self._bucket_policy(need)
        own = (*self.caller.policies, *self.caller.limits)
        return (of_bucket is not None and of_bucket.asks_of_body) or any(policy.asks_of_body for _, policy in own)

    def was_checked(
        self, operation: Operation, bucket: BucketInfo, looking: Callable[[], Awaitable[ObjectInfo]]
    ) -> None:
        """In place of `check_operation`: `gateway.leave` has allowed it, and its object is being looked up."""
        self.bucket, self._looking = bucket, (operation, bucket, looking)

    async def may_know(self, operation: Operation) -> None:
        """That an object is not there is told only to those who may list the bucket. S3Error AccessDenied."""
        if operation in _TELLING:
            await self.may_know_of(self._target.bucket)

    async def may_know_of(self, bucket: str | None) -> None:
        """As `may_know`, of the source of a copy."""
        if not self.caller.is_root:
            await self.check(Need("s3:ListBucket", bucket))

    async def check_deletes(self, bucket: str) -> None:
        """Before the document is read that names what is to be deleted: it can be long, and who has not signed may
        mostly delete nothing at all. S3Error AccessDenied."""
        if self.caller.principal is None:
            need = Need("s3:DeleteObject", bucket)
            policy, _ = await self._bucket_policy(need)
            if policy is None or not policies.lets_strangers(policy, (need.action, "s3:DeleteObjectVersion")):
                raise self._denied(need, Decision(), "")

    async def check(self, need: Need, tags: Mapping[str, str] | None = None) -> None:
        """`tags`: that the request wants to give, where they stand in its body."""
        decision, why = await self.decide(need, tags)
        if not decision.allowed:
            raise self._denied(need, decision, why)

    async def check_tags_along(
        self, tags: Mapping[str, str], bucket: str, key: str, version_id: str | None = None
    ) -> None:
        """Those that come along from this source need leave as if they were read there and given to the target."""
        target = self._target
        assert target.bucket is not None and target.key is not None
        await self.check(of_object("GetObjectTagging", bucket, key, version_id))
        await self.check(of_object("PutObjectTagging", target.bucket, target.key), tags)

    async def decide(self, need: Need, tags: Mapping[str, str] | None = None) -> tuple[Decision, str]:
        of_bucket, block = await self._bucket_policy(need)
        caller, bucket = self.caller, self.bucket
        if caller.is_root and (of_bucket is None or need.action in _OF_ROOT):
            return _ROOT_MAY, ""
        context = await self._context_of(need, tags, of_bucket)
        request = Request(need.action, need.resource, caller.principal, context)
        decision, why = by_policies(caller, request, of_bucket, block)
        own = decision if of_bucket is None else by_policies(caller, request, None, block)[0]
        decision = decision if decision is not None else await self._by_acl(need)
        if decision.allowed and not (own is not None and own.allowed):
            assert bucket is not None, "it has allowed this"
            if not await self._has_its_name(bucket):
                return await self.decide(need, tags)
        return decision, why

    async def _has_its_name(self, bucket: BucketInfo) -> bool:
        """Still: the engine would work on its successor. NoSuchBucket."""
        if self._ids.get(bucket.name) != bucket.id:
            self._ids[bucket.name] = (await self._engine.get_bucket(bucket.name)).id
        return self._ids[bucket.name] == bucket.id

    async def _by_acl(self, need: Need) -> Decision:
        """What the ACL of the bucket or of the object grants to everybody, or to whoever signs."""
        right = acls.right_for(need.action)
        if right is None or need.bucket is None or need.made:
            return Decision()
        of_bucket = acl_of(await self._engine.get_bucket(need.bucket, fresh=False))
        if of_bucket is None:
            return Decision()
        signed = self.caller.principal is not None
        if not right.of_object:
            allowed = acls.permits(of_bucket, right.permission, signed=signed)
            return Decision(allowed="the ACL of the bucket" if allowed else "")
        assert need.key is not None, "what the ACL of an object grants is asked of an object"
        try:
            info = await self._decided_on(need.bucket, need.key, need.version_id)
        except NotFound:  # whoever may list the bucket is told so
            listed = right.permission == acls.READ and acls.permits(of_bucket, acls.READ, signed=signed)
            return Decision(allowed="the ACL of the bucket" if listed else "")
        if not acls.permits(info.headers.get(acls.STORED, ""), right.permission, signed=signed):
            return Decision()
        self._seen[need.bucket, need.key, need.version_id] = right.permission
        return Decision(allowed="the ACL of the object")

    async def look_up(self, bucket: str, key: str, version_id: str | None) -> ObjectInfo:
        """The object; where its ACL, its tags or its absence let this request pass, as it was then: what has come
        in its place since may be for others."""
        if self._looking is not None:
            (operation, allowing, looking), self._looking = self._looking, None
            found = await looking()
            if self._engine.peek_bucket(bucket) is not allowing:
                await self.check_operation(operation)
            if self.bucket is not None and self.bucket.id == allowing.id and not self._looked:  # no id comes back
                return found
        if self._looked and (bucket, key, version_id) in self._looked:
            return await self._decided_on(bucket, key, version_id)
        return await self._engine.head_object(bucket, key, version_id)

    async def _decided_on(self, bucket: str, key: str, version_id: str | None) -> ObjectInfo:
        """One look for the whole request. NotFound."""
        name = bucket, key, version_id
        if name not in self._looked:
            try:
                self._looked[name] = await self._engine.head_object(*name)
            except NotFound as missing:
                self._looked[name] = missing
        found = self._looked[name]
        if isinstance(found, NotFound):
            raise found
        return found

    def still_granted(self, bucket: str, key: str, version_id: str | None, stored: str) -> bool:
        """Whether what the ACL of the object allowed is allowed by this one, if it was an ACL that did."""
        seen = self._seen.get((bucket, key, version_id))
        return seen is None or acls.permits(stored, seen, signed=self.caller.principal is not None)

    async def _bucket_policy(self, need: Need) -> tuple[Policy | None, PublicAccessBlock]:
        if need.bucket is None or need.made:
            return _NO_POLICY
        try:
            bucket = self.bucket = await self._engine.get_bucket(need.bucket, fresh=False)
        except NoSuchBucket:
            if self.caller.is_root:
                return _NO_POLICY  # the handler says what is missing
            raise
        return policy_of(bucket)

    async def _context_of(
        self, need: Need, tags: Mapping[str, str] | None, of_bucket: Policy | None
    ) -> dict[str, tuple[str, ...]]:
        if self._context is None:
            self._context = request_context(
                self._target.query,
                self._headers,
                self._auth,
                self.caller.principal,
                remote=self._client.remote,
                secure=self._client.secure,
                now_ms=self._now_ms,
                session=self.caller.session,
            )
        context = {**self._context, **self._said} if self._said else self._context
        if need.version_id is not None:
            context = {**context, "s3:versionid": (need.version_id,)}
        if tags is not None:
            context = {**context, **tag_context(tags)}
        own = (*self.caller.policies, *self.caller.limits)
        asked = [policy for _, policy in own] + ([of_bucket] if of_bucket else [])
        if need.key is not None and any(policy.asks_for_tags for policy in asked):
            context = {**context, **await self._existing_tags(need)}
        return context

    async def _existing_tags(self, need: Need) -> dict[str, tuple[str, ...]]:
        assert need.bucket is not None and need.key is not None
        look = self._decided_on if need.action.startswith("s3:Get") else self._engine.head_object  # not 1,000 deletes
        try:
            info = await look(need.bucket, need.key, need.version_id)
        except NotFound:
            return {}
        return tag_values("s3:existingobjecttag/", info.tags)

    def _denied(self, need: Need, decision: Decision, why: str) -> S3Error:
        """Whoever signed is told what to ask for; anybody else only that it is not theirs."""
        principal = self.caller.principal
        if principal is None:
            return not_for_strangers()
        if decision.denied:
            why = f"with an explicit deny: {decision.denied}"
        else:
            why = f"because {why}"
        shown = need.resource
        message = f"{principal.arn} is not authorized to perform: {need.action} on resource: {shown} {why}."
        return S3Error("AccessDenied", message)


def not_for_strangers() -> S3Error:
    return S3Error("AccessDenied", "Anonymous access is not allowed: the request has no signature.")


def is_private(bucket: BucketInfo) -> bool:
    """True: who has not signed may do nothing there, as it has no policy and ACLs do not count in it."""
    return policy_of(bucket)[0] is None and acl_of(bucket) is None


def by_policies(
    caller: Caller, request: Request, of_bucket: Policy | None, block: PublicAccessBlock
) -> tuple[Decision | None, str]:
    """None: it is left to an ACL. And why not, if it is neither allowed nor denied."""
    found = policies.decide([("the policy of the bucket", of_bucket)], request) if of_bucket else Decision()
    if found.denied:
        return found, ""
    if caller.principal is None:
        if found.allowed and of_bucket and block.restrict_buckets and policies.is_public(of_bucket):
            return None, "the public access block of the bucket does not let its policy reach anybody"
        return found if found.allowed else None, "no statement of the policy of the bucket allows it to everybody"
    if caller.is_root:
        return _ROOT_MAY, ""
    own = policies.decide(caller.policies, request)
    if own.denied:
        return own, ""
    if caller.limits:
        limit = policies.decide(caller.limits, request)
        if limit.denied:
            return limit, ""
        if not limit.allowed and not (of_bucket and policies.names_session(of_bucket, request)):
            return Decision(), f"no session policy allows the {request.action} action"
    decision = own if own.allowed else found if found.allowed else None
    return decision, "no statement of a policy of the user, the role or the bucket allows it"


def policy_of(bucket: BucketInfo) -> tuple[Policy | None, PublicAccessBlock]:
    raw = bucketconfig.get(bucket.config, BucketPolicy) if bucket.config else None
    if raw is None:
        return _NO_POLICY
    block = bucketconfig.get(bucket.config, PublicAccessBlock) or PublicAccessBlock()
    return policies.parse(raw.document, bucket.name), block


def acl_of(bucket: BucketInfo) -> str | None:
    """What it grants. None: ACLs do not count in it, nor those of its objects."""
    block = bucketconfig.get(bucket.config, PublicAccessBlock)
    if not bucketconfig.ownership_of(bucket.config).has_acls or (block is not None and block.ignore_acls):
        return None
    acl = bucketconfig.get(bucket.config, BucketAcl)
    return acl.grants if acl is not None else ""
