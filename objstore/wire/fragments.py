"""Messages to and from the fragment store of a node (objstore/node/fragments.py)."""

import struct
from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from objstore.wire.fields import Blob, Count, Fragment, Message, Partition


class FragPut(Message, frozen=True):
    """A whole envelope as payload, durable and verified before the Ok.
    `backfill`: no new data, but a shard made again or moved: a node takes such for longer than new data.
    `read_back`: then do as for FragVerify, and answer FragSound. Ok is of a release that does not know this."""

    partition: Partition
    fragment: Fragment
    backfill: bool = False
    read_back: bool = False


class FragSound(Message, frozen=True):
    """It is durable, and was read back."""


class FragOpen(Message, frozen=True):
    """Begin a streamed envelope of `length` bytes. Space is reserved; InsufficientStorage if there is none.
    `backfill`: as with FragPut."""

    partition: Partition
    fragment: Fragment
    length: Count
    backfill: bool = False


class FragOpened(Message, frozen=True):
    stream: Count


class FragWrite(Message, frozen=True):
    """The next bytes of a stream (payload), in order: first the whole header alone, then whole sealed cells; none
    at all say that more will come."""

    stream: Count
    offset: Count


class FragCommit(Message, frozen=True):
    """Verify, make durable, index. Ok means durable. Streams of a lost connection are dropped by time."""

    stream: Count


class FragAbort(Message, frozen=True):
    stream: Count


class FragHead(Message, frozen=True):
    """The encoded header of the stored envelope as payload of an Ok; NotFound when not held."""

    fragment: Fragment


class FragRead(Message, frozen=True):
    """Bytes [offset, offset+length) of the sealed cells (offset 0 = first byte after the header) as payload of
    an Ok; NotFound when not held. Not verified here: the reader does (INV-10).
    A writable payload is room in which the answer may be put, if that saves a copy.
    `backfill`: no client waits for it, a shard is made again or moved."""

    fragment: Fragment
    offset: Count
    length: Count
    backfill: bool = False


class FragLocate(Message, frozen=True):
    """Which shards of this segment are here?"""

    blob: Blob
    segment: Count


class FragLocated(Message, frozen=True):
    shards: list[int]


class FragList(Message, frozen=True):
    """Fragments of a data partition in order, after one (b"" = from the start).
    `further`: partitions to be told whole behind it, as far as `limit` has room; earlier releases tell none."""

    partition: Partition
    after: Annotated[bytes, Meta(max_length=21)]
    limit: Annotated[int, Meta(ge=1, le=65536)]
    further: Annotated[tuple[Partition, ...], Meta(max_length=1024)] = ()


class FragListed(Message, frozen=True):
    fragments: bytes  # 21 bytes each
    lengths: list[int]
    more: bool
    further: tuple[bytes, ...] = ()  # the fragments of the first of those partitions


class FragChanges(Message, frozen=True):
    """Which fragments came and went here since `mark`, which this node has told before? 0: it has not."""

    mark: Count


FRAGMENT_CHANGE: Final = struct.Struct(">H21s?")  # partition, fragment, whether it is here since then


class FragChanged(Message, frozen=True):
    """`mark`: as of now. `changes`: in order, each as FRAGMENT_CHANGE; None: nobody knows any more."""

    mark: Count
    changes: bytes | None


class FragVerify(Message, frozen=True):
    """Re-read the envelope from the disk and check every checksum; Corrupt or NotFound otherwise.
    A corrupt fragment is quarantined: from then on it is NotFound.
    `epoch`: of the layout by which this copy stays; from then on the node refuses trims of older layouts."""

    fragment: Fragment
    epoch: Count = 0


class FragDelete(Message, frozen=True):
    """Only after positive proof (INV-7). Unknown ones are ignored.
    `epoch`: of the layout by which these are surplus copies, StaleEpoch if it is too old; 0: nobody needs them."""

    partition: Partition
    fragments: bytes  # 21 bytes each
    epoch: Count = 0


class FragErase(Message, frozen=True):
    """As FragDelete, of any partitions: what nobody needs of many objects goes together."""

    fragments: bytes  # 21 bytes each


FragmentRequest: TypeAlias = (
    FragPut
    | FragOpen
    | FragWrite
    | FragCommit
    | FragAbort
    | FragHead
    | FragRead
    | FragLocate
    | FragList
    | FragChanges
    | FragVerify
    | FragDelete
    | FragErase
)

FragmentReply: TypeAlias = FragSound | FragOpened | FragLocated | FragListed | FragChanged
