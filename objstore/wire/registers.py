"""Messages to and from the acceptors of registers (objstore/register/acceptor.py, objstore/node/registers.py)."""

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, field

from objstore.model import limits
from objstore.wire.fields import NO_BALLOT, Blob, Count, Key, Message, PackedBallot, Partition, Text


class RegRead(Message, frozen=True):
    """What is accepted (and durable) here? Without `with_data` the reply has no payload. `marked`: the reply is to say
    as of which mark (see RegChanges)."""

    partition: Partition
    tag: Count
    key: Key
    with_data: bool = True
    marked: bool = False


class RegReads(Message, frozen=True):
    """Several at once, as far as they can be answered without waiting."""

    reads: Annotated[list[RegRead], Meta(max_length=limits.REGISTERS_AT_ONCE_MAX)]


class RegPrepare(Message, frozen=True):
    """`with_data`: the grant brings Value.data along."""

    partition: Partition
    tag: Count
    key: Key
    ballot: PackedBallot
    with_data: bool = False


class RegPrepares(Message, frozen=True):
    """Several at once. Answered by RegStates, without data, of those that were granted."""

    prepares: Annotated[list[RegPrepare], Meta(max_length=limits.REGISTERS_AT_ONCE_MAX)]


class RegReserve(Message, frozen=True):
    """A promise of all absent registers of the partition (INV-27), to refuse ballots below this one. Answered as the
    RegPrepare of one of them."""

    partition: Partition
    tag: Count
    ballot: PackedBallot


class RegAccept(Message, frozen=True):
    """The payload is Value.data. `marked`: as in RegRead."""

    partition: Partition
    tag: Count
    key: Key
    ballot: PackedBallot
    listing: bytes
    state: bytes
    marked: bool = False


class RegAccepts(Message, frozen=True):
    """Several at once; the payload is their data in a row. If it fails for want of room, some alone may not."""

    accepts: Annotated[list[RegAccept], Meta(max_length=limits.REGISTERS_AT_ONCE_MAX)]
    data_lengths: list[Count]


class RegState(Message, frozen=True):
    """Answer to RegRead and to a granted RegPrepare; the payload is Value.data if it was asked for.
    Never written, or forgotten: ZERO, empty, and the floor of the partition (INV-11).
    `full`: told with a promise, no new value ought to be sent here.
    `mark`: if it was asked for; 0: none, as the register is being changed."""

    accepted: PackedBallot
    listing: bytes
    state: bytes
    floor: PackedBallot = NO_BALLOT
    full: bool = False
    mark: Count = 0


class RegStates(Message, frozen=True):
    """Answer to RegReads and RegPrepares, in their order; None: this one has to be asked alone. The payload is their
    data in a row."""

    states: list[RegState | None]
    data_lengths: list[Count]


class RegAccepted(Message, frozen=True):
    """`mark`: if it was asked for, that of this change; 0: unknown, as it was made before."""

    mark: Count = 0


class RegTaken(Message, frozen=True):
    """Answer to RegAccepts, in their order: whether it is accepted; else it has to be asked alone. `mark`: one as of
    which all these are so; 0: unknown, as all were before."""

    taken: list[bool]
    mark: Count = 0


class RegRefused(Message, frozen=True):
    """A higher ballot was promised or accepted, or the register is absent and the floor of its partition, or what was
    reserved there, is as high."""

    ballot: PackedBallot


class RegStale(Message, frozen=True):
    """The partition is fenced at a higher tag: refresh the map."""

    tag: Count


class RegChanges(Message, frozen=True):
    """Which registers were changed here since `mark`, which this acceptor has told before (INV-26)?
    `backfill`: no client waits for it. `hints`: they need not be all, so a fence or a drop does not hide them."""

    mark: Count
    backfill: bool = False
    hints: bool = False


class RegChanged(Message, frozen=True):
    """Their keys, one for each change, in order; each raises the mark by one. None: nobody knows any more, all may have
    been."""

    keys: list[bytes] | None


class RegScan(Message, frozen=True):
    """Accepted registers of one bucket and space in this partition with start <= name (< end), in byte order.

    Invisible ones (tombstones) too, with an empty listing: a merge over a majority must see that a register
    changed on one replica, or it could miss a key that another replica never got (INV-4).
    `with_state`: also the state (repair and garbage collection read it)."""

    partition: Partition
    tag: Count
    bucket: Blob
    space: Annotated[int, Meta(ge=1, le=255)]
    start: Annotated[bytes, Meta(max_length=limits.SCAN_BOUND_BYTES_MAX)]
    end: Annotated[bytes, Meta(max_length=limits.SCAN_BOUND_BYTES_MAX)]  # b"" = no end
    limit: Annotated[int, Meta(ge=1, le=limits.SCAN_RECORDS_MAX)]
    with_state: bool = False


class RegScanned(Message, frozen=True):
    """`names[i]` was accepted at `ballots[16*i:16*i+16]`. `more`: the page ended before the range did."""

    names: list[bytes]
    ballots: bytes
    listings: list[bytes]
    states: list[bytes]  # [] without with_state
    more: bool


class PageAsk(msgspec.Struct, frozen=True, array_like=True):
    """One partition of a RegPages. `tell`: with the names and listings; else the digests alone are wanted. Without
    `read` that of the whole partition will do, for which no row is read. `limit`: in place of that of the request.
    `since`: a digest of the whole partition; what has changed since it had that is wanted too."""

    partition: Partition
    tag: Count
    start: Annotated[bytes, Meta(max_length=limits.SCAN_BOUND_BYTES_MAX)]
    tell: bool
    read: bool = True
    limit: Annotated[int, Meta(ge=0, le=limits.SCAN_RECORDS_MAX)] = 0
    since: Annotated[bytes, Meta(max_length=16)] = b""


class RegPages(Message, frozen=True):
    """As RegScan without states, of many partitions at once: the first `limit` registers from each `start` that are
    no tombstones; fewer where those are many.

    One replica of a partition tells its page and the others vouch for it: equal digests settle all of its names, of
    the page or of the whole partition.

    `delimiter`, `depth`: names may be left out as by `register.scan.Rollup`. Earlier releases leave out none."""

    bucket: Blob
    space: Annotated[int, Meta(ge=1, le=255)]
    end: Annotated[bytes, Meta(max_length=limits.SCAN_BOUND_BYTES_MAX)]  # b"" = no end
    limit: Annotated[int, Meta(ge=1, le=limits.SCAN_RECORDS_MAX)]
    asks: Annotated[list[PageAsk], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]
    delimiter: Annotated[bytes, Meta(max_length=limits.SCAN_BOUND_BYTES_MAX)] = b""
    depth: Count = 0


Accepted: TypeAlias = tuple[bytes, bytes, bytes]  # name, ballot, listing; of one that is forgotten no ballot


class Changes(msgspec.Struct, frozen=True, array_like=True):
    """Of one bucket and space, what leads from the digest `since` of a partition to that of all that is durable there
    now, in the order of the names (register/trail.py). `queued`: names of which more is on its way to the disk."""

    since: Annotated[bytes, Meta(max_length=16)]
    whole: Annotated[bytes, Meta(max_length=16)]
    rows: list[Accepted]
    queued: list[bytes]


class Page(msgspec.Struct, frozen=True, array_like=True):
    """`digest`: of the names and ballots of the page, and of `more` (register/scan.py); b"": there is no page, as the
    tag is stale, the reply would become too long, or it was not to be read and is not at hand. Names and listings only
    if they were asked for; tombstones may be left out, but with `more` the last name is that of its last register.
    `whole`: of all registers of the partition; b"": unknown, as the tag is stale or something there is being
    written. `changes`: if they were asked for, are known, and `whole` does not say that there are none."""

    digest: Annotated[bytes, Meta(max_length=16)]
    names: list[bytes] = field(default_factory=list)
    listings: list[bytes] = field(default_factory=list)
    more: bool = False
    whole: Annotated[bytes, Meta(max_length=16)] = b""
    changes: Changes | None = None


class RegPaged(Message, frozen=True):
    """The pages in the order of the asks. `mark`: as of which each `whole` holds; 0 if some were to be read."""

    pages: list[Page]
    mark: Count = 0


class RegFence(Message, frozen=True):
    """Persist, for each partition, "refuse tags below `tag`"; never lowers one."""

    partitions: Annotated[list[Partition], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]
    tag: Count


class RegBlanks(Message, frozen=True):
    """Which of these partitions are durably fenced at `tag` or above, and *blank*: nothing accepted, promised or
    reserved, and no floor? It is what a RegPull of each would show."""

    partitions: Annotated[list[Partition], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]
    tag: Count


class RegBlank(Message, frozen=True):
    partitions: list[Partition]


class RegPull(Message, frozen=True):
    """Copy of registers of a partition, any bucket, key > after (RegisterKey.pack()), for sync and repair.
    `promises` (with `ballots_only`): also what each register promised, and those that were only promised."""

    partition: Partition
    after: Annotated[bytes, Meta(max_length=2048)]
    limit: Annotated[int, Meta(ge=1, le=limits.SCAN_RECORDS_MAX)]
    ballots_only: bool = False
    promises: bool = False


class RegPulled(Message, frozen=True):
    """Parallel lists; the payload is the concatenation of the data of all records, `data_lengths` each.
    Also the fence of the partition, its floor and what was reserved there (RegReserve), as this acceptor had them
    before it read the registers."""

    keys: list[bytes]
    ballots: bytes
    listings: list[bytes]
    states: list[bytes]
    data_lengths: list[int]
    more: bool
    fence: Count
    promises: bytes = b""  # if asked for: 16 bytes each, as `ballots`
    floor: PackedBallot = NO_BALLOT
    reserved: PackedBallot = NO_BALLOT


class RegInstall(Message, frozen=True):
    """Store each record by the acceptor's rule `install`: its ballot is above the accepted one and not below the
    promise (which rises with it). Others are left alone; who must know pulls afterwards. Payload as in RegPulled."""

    partition: Partition
    tag: Count
    keys: Annotated[list[Key], Meta(max_length=limits.SCAN_RECORDS_MAX)]
    ballots: bytes
    listings: list[bytes]
    states: list[bytes]
    data_lengths: list[int]


class RegDigests(Message, frozen=True):
    """For each partition: how many registers, and the xor of the hashes of (key, accepted ballot)."""

    partitions: Annotated[list[Partition], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]


class RegDigested(Message, frozen=True):
    counts: list[int]
    digests: list[int]  # unsigned 64 bits


class RegLook(Message, frozen=True):
    """What is accepted (and durable) of these few registers, by partition, and how is each partition at that moment?
    Their data are not read. `since`: a mark; what was changed in these partitions after it is told too."""

    partitions: list[Partition]
    keys: list[list[Key]]
    since: Count = 0


class RegLooked(Message, frozen=True):
    """`counts`, `digests`: as RegDigested. `ballots`: 16 bytes for each key, zeros if nothing is accepted. `later`: by
    partition, keys that were not asked for; in `ballots` and `states` they follow the others of their partition."""

    counts: list[int]
    digests: list[int]
    ballots: bytes
    states: list[bytes]
    later: tuple[list[Key], ...] = ()


class RegDrop(Message, frozen=True):
    """Where the fence is below `tag`: raise it, forget all registers of the partition and its floor; else no effect.

    Sent to a node that is about to become an owner: what an acceptor accepted before it left must never be reported
    again (INV-6). All its commits wait meanwhile, so what is large is shed before."""

    partitions: Annotated[list[Partition], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]
    tag: Count


class RegShed(Message, frozen=True):
    """Under `tag` the node owns none of these partitions: of those that it still holds it forgets a few thousand
    registers, behind a fence at `tag`; with the last of a partition its floor. No effect where the fence is higher."""

    partitions: Annotated[list[Partition], Meta(max_length=1 << limits.PARTITION_BITS_MAX)]
    tag: Count


class RegLeft(Message, frozen=True):
    registers: Count  # that are still to be shed


class RegForget(Message, frozen=True):
    """Raise the floor of the partition, and in the same commit forget each of these registers that is an empty
    tombstone accepted at the ballot named, or only promised (ZERO), and promised and remembers nothing above the floor
    (INV-11). With keys only after every owner has raised its floor. Lower tags are refused from then on."""

    partition: Partition
    tag: Count
    floor: PackedBallot
    keys: Annotated[list[Key], Meta(max_length=limits.SCAN_RECORDS_MAX)] = field(default_factory=list)
    ballots: bytes = b""


class RecPull(Message, frozen=True):
    """What a node that lost its index reads in the journals of its former lives (objstore/node/lost.py): registers of
    a partition, key > after, for recovery. Each time the index was lost is one `life`, from 0, in no special order;
    each is a replica of its own that has ended. Bounded like RegPull."""

    partition: Partition
    after: Annotated[bytes, Meta(max_length=2048)]
    limit: Annotated[int, Meta(ge=1, le=limits.SCAN_RECORDS_MAX)]
    life: Count = 0


class RecPulled(Message, frozen=True):
    """As RegPulled. `lives`: how many there are (0: nothing was lost, or nothing is left of it); beyond them: empty.

    `tag` is the highest under which this life worked for the partition: a value was accepted, a fence set, a drop
    done. An owner of a partition that never moves hears of a new tag only with the next value that it accepts.
    `floor` its floor ballot, `damaged` how many places of the whole life do not verify."""

    keys: list[bytes]
    ballots: bytes
    listings: list[bytes]
    states: list[bytes]
    data_lengths: list[int]
    more: bool
    tag: Count
    floor: PackedBallot
    damaged: Count
    lives: Count = 0
    node: Text = ""  # the id of the node in that life


class RecDone(Message, frozen=True):
    """The journals of former lives are no longer needed: remove them. Ok means durably gone."""


RegisterRequest: TypeAlias = (
    RegRead
    | RegReads
    | RegPrepare
    | RegPrepares
    | RegReserve
    | RegAccept
    | RegAccepts
    | RegChanges
    | RegScan
    | RegPages
    | RegFence
    | RegBlanks
    | RegPull
    | RegInstall
    | RegDigests
    | RegLook
    | RegDrop
    | RegShed
    | RegForget
    | RecPull
    | RecDone
)

RegisterReply: TypeAlias = (
    RegState
    | RegStates
    | RegAccepted
    | RegTaken
    | RegRefused
    | RegStale
    | RegChanged
    | RegScanned
    | RegPaged
    | RegBlank
    | RegPulled
    | RegDigested
    | RegLooked
    | RegLeft
    | RecPulled
)
