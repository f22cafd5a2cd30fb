"""What may happen to the state of an object key. Pure; the change functions of engine and repair are made of these.

Versions are newest first, in the order of their commits. A version that was written while its bucket was not versioned
(or no longer) is the key's *null* version: a later one of its kind takes its place, and never that of any other. So a
writer that does not know yet that the bucket became versioned can destroy nothing that was written since (INV-18).

`attempts` lists the completions of multipart uploads that may make the object. One that is not listed cannot: a late
repeat by a gateway that was paused finds its entry gone, and nothing has to be remembered for ever to refuse it. An
entry is listed before the upload names it, marked when the object is made (in the same change), and goes when it is
given up, or when the upload's own register says that it has ended (objstore/repair/endings.py).

`events` are the writes of which targets of the bucket are still to be told. One is added by the change that makes the
write and taken away by one that knows the answers, so a write is never there without its event (INV-20). It is named by
the ballot of its write, which rises with every write of the key, also over its deletion. Past EVENTS_PER_KEY_MAX the
oldest go, and the next one says how many: the last one of a key, which tells what became of it, is never among them.

`gone` says that a key was deleted while its bucket was migrated from another service, which still has it. A scan of the
bucket finds such a key, hidden and without versions, so that a list of both knows what not to show. It may also be the
mark of a copy that is on its way from there (engine/adopting.py); for all others that is a delete of another migration.

What an unfinished PUT has stored is given up by the register's `ids_floor` (objstore/register/change.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import accumulate

import msgspec

from objstore.engine.movestate import StillLeaving, lent_ids, own_blobs
from objstore.model import limits
from objstore.model.errors import ObjectLocked, TooManyVersions
from objstore.model.ids import uuid7_ms
from objstore.model.manifest import BlobRef
from objstore.model.notification import Delivery, Event
from objstore.model.records import (
    Attempt,
    KeyState,
    ListEntry,
    Lock,
    ObjectVersion,
    Retired,
    Value,
    decode,
    encode,
    register_of,
)
from objstore.register.change import Outcome, body_of

NULL = "null"  # the version id of what was written without versioning
LARGE_BYTES_MIN = 16 * limits.KIB  # of a register: some 350 parts, or 100 versions
LARGE_BYTES_MAX = 8 * limits.MIB  # of all that are kept decoded, which takes some seven times as much
_NOTHING = KeyState()
_CHECKSUM = "x-amz-checksum-"
_CHECKSUM_TYPE = "x-amz-checksum-type"


def state_of(body: bytes) -> KeyState:
    """Of a register's body; an absent or deleted key is the empty state."""
    return decode(body, KeyState) if body else _NOTHING


def seems_collected(value: Value, now_ms: int) -> bool:
    """It names garbage, and has rested for so long that all of that is due, unless the delay is set to be longer."""
    register = register_of(value.state)
    written_ms = register.ops[-1].ballot_time >> 16 if register.ops else 0
    return written_ms + 1000 * limits.GARBAGE_DELAY_S < now_ms and bool(state_of(register.body).retired)


def state_in(value: Value) -> KeyState:
    """For readers, who share it: nothing in it may change. An object of many parts is fetched in as many ranges, and to
    decode 10,000 takes longer than to send 8 MiB; so the last large ones are kept."""
    return _large_states.get(value.state) if len(value.state) >= LARGE_BYTES_MIN else state_of(body_of(value))


class _LargeStates:
    def __init__(self) -> None:
        self._kept: dict[bytes, KeyState] = {}  # by register; used last, last
        self._bytes = 0

    def get(self, register: bytes) -> KeyState:
        state = self._kept.pop(register, None)
        if state is None:
            state = state_of(register_of(register).body)
            self._bytes += len(register)
        self._kept[register] = state
        while self._bytes > LARGE_BYTES_MAX:
            del self._kept[oldest := next(iter(self._kept))]
            self._bytes -= len(oldest)
        return state


_large_states = _LargeStates()


def settled_state(body: bytes) -> KeyState:
    """As `state_of`, for what decides by the versions. StillLeaving while a rename of the key is on its way."""
    state = state_of(body)
    if state.moves is not None and state.moves.leaving is not None:
        raise StillLeaving(state.moves.leaving)
    return state


def body_with(state: KeyState) -> bytes:
    """The body of a register; a tombstone when nothing is left to be known."""
    return encode(state) if state != _NOTHING else b""


# --- versions


def newest(state: KeyState) -> ObjectVersion | None:
    """Perhaps a delete marker."""
    return state.versions[0] if state.versions else None


def current(state: KeyState) -> ObjectVersion | None:
    """What a client sees under the key; None when there is nothing, or a delete marker says so."""
    version = newest(state)
    return None if version is None or version.marker else version


def shown_id(version: ObjectVersion) -> str:
    return NULL if version.null else version.version_id.hex()


def find(state: KeyState, version_id: str) -> ObjectVersion | None:
    return next((one for one in state.versions if shown_id(one) == version_id), None)


def placed(state: KeyState, version: ObjectVersion, now_ms: int) -> KeyState:
    """`version` becomes the newest; a null one takes the place of the null one before.

    ObjectLocked if that one must be kept, TooManyVersions."""
    if not state.versions:
        return _retiring(state, (version,), (), now_ms, migration=b"")
    old = next((one for one in state.versions if one.null), None) if version.null else None
    if old is not None:
        check_unlocked(old.lock, now_ms, bypass=False)
    elif len(state.versions) >= limits.VERSIONS_MAX:
        raise TooManyVersions(f"the key has {len(state.versions)} versions and can hold no more; delete some of them")
    others = tuple(one for one in state.versions if one is not old)
    return _retiring(state, (version, *others), () if old is None else (old,), now_ms, migration=b"")


def removed(state: KeyState, version: ObjectVersion, now_ms: int, migration: bytes = b"") -> KeyState:
    """Without this version, for good. `migration`: as of `buried`."""
    return removed_all(state, (version,), now_ms, migration)


def removed_all(state: KeyState, gone: Sequence[ObjectVersion], now_ms: int, migration: bytes = b"") -> KeyState:
    """As `removed` of each, in one pass."""
    ids = {one.version_id for one in gone}
    left = tuple([one for one in state.versions if one.version_id not in ids])
    return _retiring(state, left, gone, now_ms, migration=b"" if left else migration)


def buried(state: KeyState, migration: bytes) -> KeyState:
    """Of a key that was deleted: when nothing is left of it, that is remembered while its bucket is migrated (INV-21).

    `migration`: the id of that, b"" when there is none."""
    return msgspec.structs.replace(state, gone=b"" if state.versions else migration)


def amended(state: KeyState, before: ObjectVersion, after: ObjectVersion) -> KeyState:
    """What is known of a version changes, its bytes do not. TooManyVersions when that is too much; never for its lock
    or its key of encryption."""
    assert (before.version_id, before.blobs, inline_length(before)) == (
        after.version_id,
        after.blobs,
        inline_length(after),
    )
    new = msgspec.structs.replace(state, versions=tuple(after if one is before else one for one in state.versions))
    if len(encode(msgspec.structs.replace(after, lock=before.lock, sealed=before.sealed))) > len(encode(before)):
        _check_size(body_with(new))
    return new


def _check_size(body: bytes) -> None:
    if len(body) > limits.KEY_STATE_BYTES_MAX:
        raise TooManyVersions(
            "what is known of all versions of the key, and of those that are still to be collected, is too much; "
            "delete some of them, or wait for the repairer"
        )


def _retiring(
    state: KeyState,
    versions: tuple[ObjectVersion, ...],
    gone: Sequence[ObjectVersion],
    now_ms: int,
    *,
    migration: bytes,
) -> KeyState:
    """`migration`: as of `buried`."""
    retired = state.retired
    if gone and (blobs := {blob.id: blob for one in gone for blob in own_blobs(one)}):
        kept = lent_ids(state) | {blob.id for version in versions for blob in version.blobs}
        retired = (*retired, *(Retired(blob, now_ms) for blob in blobs.values() if blob.id not in kept))
    return msgspec.structs.replace(state, versions=versions, retired=retired, gone=migration)


def check_unlocked(lock: Lock, now_ms: int, *, bypass: bool) -> None:
    """ObjectLocked unless a version with this lock may be deleted. `bypass`: governance does not count."""
    if lock.hold:
        raise ObjectLocked("this version is under a legal hold")
    if lock.until_ms > now_ms and not (bypass and lock.mode == "GOVERNANCE"):
        raise ObjectLocked(f"this version is under {lock.mode.lower()} retention until its time has come")


# --- what is written


def inline_length(version: ObjectVersion) -> int:
    """Bytes of the version in the register's data."""
    return 0 if version.blobs or version.marker else version.inline or version.size


def inline_piece(state: KeyState, version: ObjectVersion) -> tuple[int, int]:
    """(offset, length) of the version's bytes in the register's data."""
    offset = 0
    for one in state.versions:
        if one.version_id == version.version_id:
            return offset, inline_length(one)
        offset += inline_length(one)
    raise AssertionError("the version is not of this state")


def has_inline_room(state: KeyState) -> bool:
    """Small bodies of all versions of a key lie together; False: this one has to lie elsewhere."""
    return len(state.versions) < 2 or sum(map(inline_length, state.versions)) <= limits.INLINE_KEPT_MAX


def written(before: KeyState, after: KeyState, data: bytes = b"", result: bytes = b"") -> Outcome:
    """`data`: the inline body of the version that `before` does not have. TooManyVersions when it is too much."""
    kept = _kept_pieces(before, after) if before.versions else ()
    body = body_with(after)
    if len(after.versions) > len(before.versions) or _brings_object(before, after):
        _check_size(body)
    return Outcome(result, body, listing_of(after), data, kept, stamped=_stamping(after))


def _brings_object(before: KeyState, after: KeyState) -> bool:
    version = current(after)
    return version is not None and version.version_id not in [one.version_id for one in before.versions]


def _kept_pieces(before: KeyState, after: KeyState) -> tuple[tuple[int, int], ...]:
    """As `inline_piece`, of all versions that stay."""
    lengths = [inline_length(one) for one in before.versions]
    pieces = zip(accumulate(lengths, initial=0), lengths, strict=False)
    known = {one.version_id: piece for one, piece in zip(before.versions, pieces, strict=True) if piece[1]}
    return tuple(known[one.version_id] for one in after.versions if one.version_id in known)


def beside(state: KeyState, result: bytes = b"", *, ids_floor: int = 0) -> Outcome:
    """Write a state whose versions are those that are there: listing and inline data stay."""
    data = None if any(map(inline_length, state.versions)) else b""  # what is to be kept takes a round trip
    return Outcome(result, body_with(state), listing_of(state), data, ids_floor=ids_floor, stamped=_stamping(state))


def turned(before: KeyState, after: KeyState, result: bytes = b"") -> Outcome:
    """As `beside`, of `after`; no write when that is what is there."""
    return beside(after, result) if after != before else Outcome(result)


def listing_of(state: KeyState) -> bytes:
    version = newest(state)
    if version is None:
        hidden = ListEntry(0, "", 0, version=state.gone, hidden=True, versions=0)
        return encode(hidden) if state.gone else b""
    entry = ListEntry(
        version.size,
        version.etag,
        version.modified_ms,
        shown_checksum(version),
        b"" if version.null else version.version_id,
        version.marker,
        len(state.versions),
    )
    return encode(entry)


def shown_checksum(version: ObjectVersion) -> str:
    """The algorithm, and the type after a space: what a list shows of a checksum."""
    for name in version.headers:
        if name.startswith(_CHECKSUM) and name not in (_CHECKSUM_TYPE, _CHECKSUM + "algorithm"):
            kind = version.headers.get(_CHECKSUM_TYPE, "")
            return f"{name.removeprefix(_CHECKSUM).upper()} {kind}".strip()
    return ""


# --- attempts


def attempt_of(state: KeyState, id: bytes) -> Attempt | None:
    return next((attempt for attempt in state.attempts if attempt.id == id), None)


def with_attempt(state: KeyState, attempt: Attempt) -> KeyState:
    """Listed, in place of what was known of it."""
    others = (one for one in state.attempts if one.id != attempt.id)
    return msgspec.structs.replace(state, attempts=(*others, attempt))


def without_attempts(state: KeyState, ids: frozenset[bytes]) -> KeyState:
    return msgspec.structs.replace(state, attempts=tuple(one for one in state.attempts if one.id not in ids))


def made_by(state: KeyState, upload: bytes) -> ObjectVersion | None:
    """The version that this upload made, while the key has it."""
    return next((one for one in state.versions if one.upload_id == upload), None) if upload else None


# --- events


def announced(state: KeyState, event: Event) -> KeyState:
    """With the event of the write that this change makes; its sequence is not known yet."""
    assert not event.sequence
    events = (*state.events, event)
    return msgspec.structs.replace(state, events=_bounded(events))


def _bounded(events: tuple[Event, ...]) -> tuple[Event, ...]:
    over = len(events) - limits.EVENTS_PER_KEY_MAX
    if over <= 0:
        return events
    gone, left = events[:over], events[over:]
    omitted = left[0].omitted + sum(one.omitted + 1 for one in gone)
    return (msgspec.structs.replace(left[0], omitted=omitted), *left[1:])


def told(state: KeyState, answered: Mapping[bytes, Collection[Delivery]]) -> KeyState:
    """Without these deliveries, by the sequence of their event; an event goes with its last one."""
    events = []
    for event in state.events:
        done = answered.get(event.sequence, ())
        if left := tuple(one for one in event.open if one not in done):
            events.append(msgspec.structs.replace(event, open=left))
    return msgspec.structs.replace(state, events=tuple(events))


def _stamping(state: KeyState) -> Callable[[bytes], bytes] | None:
    if not state.events or all(event.sequence for event in state.events):
        return None

    def stamped(ballot: bytes) -> bytes:
        events = (one if one.sequence else msgspec.structs.replace(one, sequence=ballot) for one in state.events)
        return body_with(msgspec.structs.replace(state, events=tuple(events)))

    return stamped


# --- ids


def born_of(blobs: tuple[BlobRef, ...]) -> int | None:
    """The ballot time at which the oldest of these ids was made; None: there are none."""
    return min(uuid7_ms(blob.id) for blob in blobs) << 16 if blobs else None


def floor_above(id: bytes) -> int:
    """The ballot time up to which operations are refused that name this id, or an older one."""
    return uuid7_ms(id) << 16
