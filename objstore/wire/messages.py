"""Every RPC message, with bounds. A message is small and structured; bulk bytes ride beside it as payload.

Here: those that do not belong to one service alone, and all of them together. How they are encoded: `wire/fields.py`.
"""

from typing import TypeAlias

import msgspec

from objstore.wire.coordination import (
    CoDelete,
    CoEntries,
    CoGet,
    CoGrant,
    CoKeepAlive,
    CoordinatorReply,
    CoordinatorRequest,
    CoPut,
    CoRange,
    CoResult,
    CoRevoke,
    CoWatch,
)
from objstore.wire.fields import Count, Message, Path, Text
from objstore.wire.fragments import (
    FragAbort,
    FragChanged,
    FragChanges,
    FragCommit,
    FragDelete,
    FragErase,
    FragHead,
    FragList,
    FragListed,
    FragLocate,
    FragLocated,
    FragmentReply,
    FragmentRequest,
    FragOpen,
    FragOpened,
    FragPut,
    FragRead,
    FragSound,
    FragVerify,
    FragWrite,
)
from objstore.wire.registers import (
    Accepted,
    Changes,
    Page,
    PageAsk,
    RecDone,
    RecPull,
    RecPulled,
    RegAccept,
    RegAccepted,
    RegAccepts,
    RegBlank,
    RegBlanks,
    RegChanged,
    RegChanges,
    RegDigested,
    RegDigests,
    RegDrop,
    RegFence,
    RegForget,
    RegInstall,
    RegisterReply,
    RegisterRequest,
    RegLeft,
    RegLook,
    RegLooked,
    RegPaged,
    RegPages,
    RegPrepare,
    RegPrepares,
    RegPull,
    RegPulled,
    RegRead,
    RegReads,
    RegRefused,
    RegReserve,
    RegScan,
    RegScanned,
    RegShed,
    RegStale,
    RegState,
    RegStates,
    RegTaken,
)

__all__ = [
    "Accepted",
    "Changes",
    "CoDelete",
    "CoEntries",
    "CoGet",
    "CoGrant",
    "CoKeepAlive",
    "CoPut",
    "CoRange",
    "CoResult",
    "CoRevoke",
    "CoWatch",
    "ErrorReply",
    "FragAbort",
    "FragChanged",
    "FragChanges",
    "FragCommit",
    "FragDelete",
    "FragErase",
    "FragHead",
    "FragList",
    "FragListed",
    "FragLocate",
    "FragLocated",
    "FragOpen",
    "FragOpened",
    "FragPut",
    "FragRead",
    "FragSound",
    "FragVerify",
    "FragWrite",
    "InRoom",
    "MapFound",
    "MapRead",
    "Named",
    "NodeStats",
    "NodeStatsReply",
    "Ok",
    "Page",
    "PageAsk",
    "Ping",
    "Pong",
    "RecDone",
    "RecPull",
    "RecPulled",
    "RegAccept",
    "RegAccepted",
    "RegAccepts",
    "RegBlank",
    "RegBlanks",
    "RegChanged",
    "RegChanges",
    "RegDigested",
    "RegDigests",
    "RegDrop",
    "RegFence",
    "RegForget",
    "RegInstall",
    "RegLeft",
    "RegLook",
    "RegLooked",
    "RegPaged",
    "RegPages",
    "RegPrepare",
    "RegPrepares",
    "RegPull",
    "RegPulled",
    "RegRead",
    "RegReads",
    "RegRefused",
    "RegReserve",
    "RegScan",
    "RegScanned",
    "RegShed",
    "RegStale",
    "RegState",
    "RegStates",
    "RegTaken",
    "Reply",
    "Request",
    "Share",
    "Shared",
    "answer_bytes",
    "decode_reply",
    "decode_request",
    "encode_message",
    "is_sealed",
]


class Ok(Message, frozen=True):
    pass


class ErrorReply(Message, frozen=True):
    """`code` is a class name of model.errors.CODES; unknown codes become ObjstoreError."""

    code: Text
    text: Text


class Ping(Message, frozen=True):
    pass


class Pong(Message, frozen=True):
    name: Text
    role: Text
    id: Text
    wall_ms: Count = 0  # its clock, to find clocks that are wrong; 0: it does not say
    away_ms: Count = 0  # for how long the coordinator has not answered it; 0: it answers, or this one does not say
    starting: bool = False  # a coordinator that forgot its leases a moment ago: their holders may not be back yet
    sync_us: Count = 0  # of a node: how long its last commits took; 0: there were none, or it does not say


class Named(Message, frozen=True):
    """A request for one node and no other: one that took over its address, with another disk and so with another
    memory of promises, refuses it. `sealed`, `answer_bytes`: see `is_sealed`, `answer_bytes`."""

    node: Text
    request: bytes  # encode_message
    sealed: bool = False
    answer_bytes: Count = 0


class Share(Message, frozen=True):
    """To the other end of a local connection: memory for `Shared` requests (objstore/rpc/arena.py). Ok: it has it."""

    descriptor: Count
    name: Path


class Shared(Message, frozen=True):
    """A request whose payload is at this place of that memory; of one with `answer_bytes` it is room for the answer."""

    request: Named
    offset: Count
    length: Count


class InRoom(Message, frozen=True):
    """An Ok whose payload is at this place of the room that came with the request, counted from its beginning."""

    offset: Count
    length: Count


class NodeStats(Message, frozen=True):
    """`changes`: with it the reply has the change counters of all partitions."""

    changes: bool = False


class NodeStatsReply(Message, frozen=True):
    id: Text
    name: Text
    capacity_bytes: int
    used_bytes: int
    free_bytes: int
    fragments: int
    registers: int
    boot: int  # random per process start: counters below are comparable only within one boot
    # per partition: rises with every fragment added, removed or quarantined
    data_changes: list[int] = msgspec.field(default_factory=list)
    # per partition: rises with every accepted or installed register
    meta_changes: list[int] = msgspec.field(default_factory=list)
    client_calls: Count = 0  # see `is_of_clients`
    closed: bool = False  # no fragment is on its way in, and none is taken as long as the node knows of no share of its
    mark: Count = 0  # of the last change of a register (see RegChanges)


class MapRead(Message, frozen=True):
    """Which is the newest cluster map that this node has seen? Asked by who may not reach the coordinator."""


class MapFound(Message, frozen=True):
    """The payload is the encoded model.cluster.ClusterMap, or empty: the node has seen none since it was started."""


Request: TypeAlias = (
    Ping | Named | Share | Shared | NodeStats | MapRead | RegisterRequest | FragmentRequest | CoordinatorRequest
)

Reply: TypeAlias = (
    Ok | InRoom | ErrorReply | Pong | NodeStatsReply | MapFound | RegisterReply | FragmentReply | CoordinatorReply
)

_request_decoder: msgspec.msgpack.Decoder[Request] = msgspec.msgpack.Decoder(Request)
_reply_decoder: msgspec.msgpack.Decoder[Reply] = msgspec.msgpack.Decoder(Reply)

encode_message = msgspec.msgpack.Encoder().encode
decode_request = _request_decoder.decode  # raises msgspec.ValidationError / DecodeError

_SEALED = frozenset((FragPut, FragRead, FragWrite))
_OF_CLIENTS = frozenset(
    (RegRead, RegReads, RegChanges, RegPrepare, RegPrepares, RegAccept, RegAccepts, FragRead, FragPut, FragOpen)
)


def is_sealed(request: Request) -> bool:
    """Its payload, and that of its answer, is an envelope or a part of one: it has checksums of its own, which whoever
    takes it compares."""
    return request.sealed if isinstance(request, Named) else type(request) in _SEALED


def is_of_clients(request: Request) -> bool:
    """Operations of clients consist of such calls: `NodeStatsReply.client_calls` counts them."""
    return type(request) in _OF_CLIENTS and not getattr(request, "backfill", False)


def answer_bytes(request: Request) -> int:
    """How long the payload of its answer will be, where that is known; else 0."""
    return request.length if type(request) is FragRead else 0


decode_reply = _reply_decoder.decode
