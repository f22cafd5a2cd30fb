"""Which fragments each node holds, by what it has told and by what repair did there itself. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from objstore.model.ids import NodeId

FRAGMENT_BYTES = 21

Turned = Callable[[NodeId, bytes], None]


class Holdings:
    """`came` and `went` hear of each fragment that a node has now, or has no longer.

    Partitions are those of data. Their lists are kept as nodes tell them: 21 bytes for each fragment, in order."""

    def __init__(self, came: Turned, went: Turned) -> None:
        self._came = came
        self._went = went
        self.reads = 0  # lists so far: a clock for what was known when
        self._read_at: dict[tuple[NodeId, int], int] = {}
        self._lists: dict[tuple[NodeId, int], bytes] = {}
        self._counts: dict[NodeId, int] = {}
        self._notes: dict[tuple[NodeId, int], int] = {}
        self._noted: dict[NodeId, dict[bytes, bool]] = {}  # since it was last asked: whether a fragment is there
        self._watched: dict[bytes, set[tuple[NodeId, bytes]]] = {}  # by segment

    def set_list(self, node: NodeId, partition: int, fragments: bytes) -> None:
        """All that the node holds of a partition."""
        self._note_read(node, partition)
        old = self._lists.get((node, partition), b"")
        if old == fragments:
            return
        before, after = frozenset(split(old)), frozenset(split(fragments))
        self._lists[node, partition] = fragments
        self._counts[node] = self.count(node) + len(after) - len(before)
        for fragment in split(fragments):
            if fragment not in before:
                self._came(node, fragment)
        for fragment in split(old):
            if fragment not in after:
                self._went(node, fragment)

    def ask(self, node: NodeId) -> None:
        """It is now asked what came and went."""
        self._noted.get(node, {}).clear()

    def change(self, node: NodeId, told: Sequence[tuple[int, bytes, bool]]) -> bool:
        """Of its answer: partition, fragment, whether that is there. False: none of it is taken, as some of it
        contradicts what repair has noted meanwhile, and nobody knows which is older."""
        noted = self._noted.get(node, {})
        if noted and any(noted.get(fragment, is_here) != is_here for _, fragment, is_here in told):
            return False
        for partition, fragment, is_here in told:
            if not is_here and fragment[:-1] in self._watched:
                self._watched[fragment[:-1]].add((node, fragment))
            self._note_read(node, partition)
            self._turn(node, partition, fragment, is_here)
        return True

    @contextmanager
    def watching(self, segment: bytes) -> Iterator[set[tuple[NodeId, bytes]]]:
        """Its fragments of which nodes tell meanwhile that they went: a job may have stored one long before it ends."""
        self._watched[segment] = went = set[tuple[NodeId, bytes]]()
        try:
            yield went
        finally:
            del self._watched[segment]

    def note_stored(self, node: NodeId, partition: int, fragment: bytes) -> None:
        """Repair stored and verified a fragment: known before the node says so."""
        self._note(node, partition, fragment, True)

    def note_deleted(self, node: NodeId, partition: int, fragment: bytes) -> None:
        self._note(node, partition, fragment, False)

    def notes(self, node: NodeId, partition: int) -> int:
        """Rises with every note: what the node told meanwhile may be older."""
        return self._notes.get((node, partition), 0)

    def has_notes(self, node: NodeId) -> bool:
        return node in self._noted

    def count(self, node: NodeId) -> int:
        return self._counts.get(node, 0)

    def nodes(self) -> list[NodeId]:
        """Those of which something is kept."""
        return list(self._counts)

    def of_partition(self, node: NodeId, partition: int) -> list[bytes]:
        return split(self._lists.get((node, partition), b""))

    def forget(self, node: NodeId, partition: int) -> None:
        """As if it had never told."""
        self.set_list(node, partition, b"")
        for table in (self._lists, self._read_at):
            table.pop((node, partition), None)
        if not self.count(node):
            self._counts.pop(node, None)
            self._noted.pop(node, None)

    def all_on(self, node: NodeId) -> Iterator[bytes]:
        for (holder, _), fragments in self._lists.items():
            if holder == node:
                yield from split(fragments)

    def read_at(self, node: NodeId, partition: int) -> int:
        """By `reads`; 0: never."""
        return self._read_at.get((node, partition), 0)

    def _note_read(self, node: NodeId, partition: int) -> None:
        self.reads += 1
        self._read_at[node, partition] = self.reads

    def _note(self, node: NodeId, partition: int, fragment: bytes, is_here: bool) -> None:
        self._notes[node, partition] = self.notes(node, partition) + 1
        self._noted.setdefault(node, {})[fragment] = is_here
        self._turn(node, partition, fragment, is_here)

    def _turn(self, node: NodeId, partition: int, fragment: bytes, is_here: bool) -> None:
        held = self._lists.get((node, partition), b"")
        number = bisect_left(range(len(held) // FRAGMENT_BYTES), fragment, key=lambda i: _nth(held, i))
        if (_nth(held, number) == fragment) is is_here:
            return
        at = number * FRAGMENT_BYTES
        if is_here:
            self._lists[node, partition] = held[:at] + fragment + held[at:]
            self._counts[node] = self.count(node) + 1
            self._came(node, fragment)
        else:
            self._lists[node, partition] = held[:at] + held[at + FRAGMENT_BYTES :]
            self._counts[node] = self.count(node) - 1
            self._went(node, fragment)


def split(fragments: bytes) -> list[bytes]:
    return [fragments[at : at + FRAGMENT_BYTES] for at in range(0, len(fragments), FRAGMENT_BYTES)]


def _nth(fragments: bytes, number: int) -> bytes:
    return fragments[number * FRAGMENT_BYTES : (number + 1) * FRAGMENT_BYTES]
