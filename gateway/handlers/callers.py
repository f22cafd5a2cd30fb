"""Who asks: the secret behind an access key, and whom it stands for.

The keys of the configuration are the root of the account, others are those of users. The key of a session is worth
something together with its token only, and as long as what is behind it exists: the permanent key with which the
session was asked for, and for a role the role itself and its trust in the user.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache

import msgspec

from gateway.port import IdentityStore
from gateway.s3 import policies, sigv2
from gateway.s3.errors import S3Error
from gateway.s3.policies import Policy
from gateway.s3.signature_faults import Searches
from gateway.s3.sigv4 import (
    S3,
    TOKEN,
    TOKEN_IN_QUERY,
    Auth,
    Service,
    SigningKeys,
    anonymous,
    check_claim,
    is_anonymous,
    read_claim,
)
from gateway.s3.target import Target
from objstore.model.identity import BUILT_IN, Identity, Principal, RoleIdentity, Session

CALLERS_MAX = 1024  # that are at hand, with their keys; any other costs a little more
ROOT = Principal()
_ALL_OF_ROOT = (("the root of the account", policies.parse(BUILT_IN["admin"])),)


class Client(msgspec.Struct, frozen=True, gc=False):
    """Where a request comes from: the other end of its connection, or whom a proxy names (`gateway.proxies`)."""

    remote: str  # its address
    secure: bool  # by TLS

    @property
    def scheme(self) -> str:
        return "https" if self.secure else "http"


@dataclass(frozen=True, slots=True, eq=False)
class Caller:
    principal: Principal | None  # None: did not sign
    policies: tuple[tuple[str, Policy], ...] = ()
    limits: tuple[tuple[str, Policy], ...] = ()  # of a session that may not do all that `policies` allow
    session: Session | None = field(default=None, repr=False)  # None: signed with a permanent key
    secret: str = field(default="", repr=False)  # of the permanent key
    token: str | None = field(default=None, repr=False)  # that has brought the session

    @property
    def signing_secret(self) -> str:
        return self.secret if self.session is None else self.session.secret

    @property
    def is_root(self) -> bool:
        """May do everything."""
        return self.principal == ROOT and not self.limits


NOBODY = Caller(None)


class Callers:
    """Of one process. `root`: secrets by access key. All `now` are Unix seconds."""

    def __init__(self, root: Mapping[str, str], identities: IdentityStore | None) -> None:
        self._root = root
        self._identities = identities
        self._searches = Searches()
        self.keys = SigningKeys(CALLERS_MAX)

    async def authenticate(
        self, method: str, target: Target, headers: Mapping[str, str], now: float, service: Service = S3
    ) -> tuple[Auth, Caller]:
        """S3Error."""
        if is_anonymous(target, headers):
            if headers.get(TOKEN) or TOKEN_IN_QUERY in target.query:
                raise S3Error("InvalidToken")
            return anonymous(headers), NOBODY
        if service is S3 and sigv2.is_signed(target, headers):
            old = sigv2.read_claim(target, headers, now)
            secret, caller = await secret_of(old.access_key, old.token, self._root, self._identities, now)
            return sigv2.check_claim(method, target, headers, old, secret), caller
        claim = read_claim(target, headers, now, service)
        secret, caller = await secret_of(claim.credential.access_key, claim.token, self._root, self._identities, now)
        return check_claim(method, target, headers, claim, secret, self.keys, lambda: self._searches.take(now)), caller

    def peek(self, access_key: str, token: str | None, now: float) -> Caller | None:
        """Who is behind a key, if that is known without waiting and in order: as a rule the very object that
        `secret_of` gave, while nothing has changed."""
        if token is not None:
            return self._peek_session(access_key, token, now)
        secret = self._root.get(access_key)
        if secret is not None:
            return _root(secret)
        found = self._identities.peek(access_key) if self._identities is not None else None
        return None if found is None else _user(found)

    def _peek_session(self, access_key: str, token: str, now: float) -> Caller | None:
        identities = self._identities
        if identities is None:
            return None
        try:
            session = _current(identities, access_key, token, now)
            behind = self.peek(session.parent, None, now) or NOBODY
            return _acting(identities, session, token, behind, identities.peek_role(session.role))
        except S3Error:
            return None


@lru_cache(maxsize=64)
def _root(secret: str) -> Caller:
    return Caller(ROOT, secret=secret)


@lru_cache(maxsize=CALLERS_MAX)
def _user(found: Identity) -> Caller:
    return Caller(Principal(found.user), _read(found.policies), secret=found.secret)


async def secret_of(
    access_key: str, token: str | None, root: Mapping[str, str], identities: IdentityStore | None, now: float
) -> tuple[str | None, Caller]:
    """None: there is no such key. S3Error InvalidToken, ExpiredToken."""
    if token is not None:
        return await _of_session(access_key, token, root, identities, now)
    secret = root.get(access_key)
    if secret is not None:
        return secret, _root(secret)
    found = await identities.find(access_key) if identities is not None else None
    if found is None:
        return None, NOBODY
    return found.secret, _user(found)


async def _of_session(
    access_key: str, token: str, root: Mapping[str, str], identities: IdentityStore | None, now: float
) -> tuple[str, Caller]:
    if identities is None:
        raise S3Error("InvalidToken")
    session = _current(identities, access_key, token, now)
    _, behind = await secret_of(session.parent, None, root, identities, now)
    role = await identities.find_role(session.role) if session.role else None
    return session.secret, _acting(identities, session, token, behind, role)


def _current(identities: IdentityStore, access_key: str, token: str, now: float) -> Session:
    session = _opened(identities, access_key, token)
    if session.expires_s <= now:
        raise S3Error("ExpiredToken", extra={"Token-0": token})
    return session


@lru_cache(maxsize=CALLERS_MAX)  # of genuine tokens only, as others raise
def _opened(identities: IdentityStore, access_key: str, token: str) -> Session:
    session = identities.open_session(access_key, token)
    if session is None:
        raise S3Error("InvalidToken")
    return session


@lru_cache(maxsize=CALLERS_MAX)
def _acting(
    identities: IdentityStore, session: Session, token: str, behind: Caller, role: RoleIdentity | None
) -> Caller:
    """`behind` its permanent key, and its `role`, as they are now: nothing else here can change. S3Error."""
    if behind.principal is None or not identities.is_parent(session, behind.secret):
        raise S3Error("InvalidToken", "The access key with which the session began is no longer valid.")
    limits = (("the policy of the session", policies.parse(session.policy)),) if session.policy else ()
    caller = replace(behind, limits=limits, session=session, token=token)
    if not session.role:
        if limits and behind.is_root:
            caller = replace(caller, policies=_ALL_OF_ROOT)
        return caller
    if role is None or role.id != session.role_id or role.trust_in(behind.principal.user) != session.trust_id:
        raise S3Error("InvalidToken", "The role of the session was deleted, or no longer trusts who assumed it.")
    principal = Principal(role=session.role, role_id=session.role_id, session=session.name)
    return replace(caller, principal=principal, policies=_read(role.policies))


def _read(documents: tuple[tuple[str, bytes], ...]) -> tuple[tuple[str, Policy], ...]:
    return tuple((f"policy {name}", policies.parse(document)) for name, document in documents)
