"""A key-value store whose rows are believed only after they verified (INV-16): the real one has no checksums.

Each row ends with a seal: a hash of table, key and value. What a seal cannot tell:

- that a row is missing. A key that rotted, or a page, leads a search astray; so the rows at which a search ended are
  verified too, which finds every key in a leaf that is not the one that was written there, and must lie on both sides
  of the key, which finds a search that ended in the wrong leaf.
- that rows are old ones, or missing by the thousand: a damaged page number shows pages of long ago, with good seals.
  So the sum of all seals is a row of its own, changed in each commit, and compared at start (`check`).

From the first damage on this store refuses everything, and `on_damage` is told, once, before anybody else: a node that
goes on after that may have forgotten a promise.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from itertools import repeat
from operator import itemgetter

import xxhash

from objstore.node.presence import Presence
from objstore.ports import KV, DamagedKV, Rows, Write

TABLE = "seal"
SEAL_BYTES = 8
_SUM = b"sum"
_MASK = (1 << 64) - 1
_PAGE = 1024
_BEHIND_ALL = b"\xff" * 64


def _nobody(damage: DamagedKV) -> None:
    """Whoever reads hears of it anyway."""


class SealedKV:
    """`counted`: the tables of which no row may be missing. Of others each row must be named by one that is counted,
    with something that tells an old one from the present."""

    def __init__(self, kv: KV, counted: Sequence[str], *, on_damage: Callable[[DamagedKV], None] = _nobody) -> None:
        self._kv = kv
        self._counted = frozenset(counted)
        self._on_damage = on_damage
        self._damage = ""
        # Of counted tables, from `check` on: its sum proves that it saw every row. A commit adds before it writes.
        self._presence: Presence | None = None
        # No key of these tables is higher, not even during a commit. Ids of fragments and their places rise with time,
        # so most that are new need no search.
        self._tops: dict[str, bytes] = {}
        for table in counted:
            top = max([key for key, _ in self._near(table, _BEHIND_ALL)], default=b"")
            if top < _BEHIND_ALL:
                self._tops[table] = top
        raw = self.get(TABLE, _SUM)
        self._sum = int.from_bytes(raw or b"", "big")

    def get(self, table: str, key: bytes) -> bytes | None:
        if not self._damage and table in self._counted:
            if key > self._tops.get(table, key):
                return None
            if self._presence is not None and self._presence.lacks(_name(table, key)):
                return None
        rows = self._near(table, key)
        return rows[0][1][:-SEAL_BYTES] if rows and rows[0][0] == key else None

    def near(self, table: str, key: bytes) -> Rows:
        return _cut(self._near(table, key))

    def _near(self, table: str, key: bytes) -> Rows:
        """Verified, with their seals."""
        self._refuse()
        try:
            rows = self._kv.near(table, key)
            _verify(table, rows)
            if len(rows) == 2 and not rows[0][0] < key < rows[1][0]:
                raise DamagedKV(f"a search in {table} was led astray (key {key[:64].hex()})")
            return rows
        except DamagedKV as damage:
            raise self._damaged(damage) from None

    def scan(self, table: str, start: bytes, end: bytes | None = None, *, limit: int | None = None) -> Rows:
        return _cut(self._window(table, start, end, limit)[1])

    def with_seals(self, table: str, start: bytes, end: bytes | None = None, *, limit: int | None = None) -> Rows:
        """As `scan`, and the seals are still at the ends of the rows: whoever reads these from the front alone saves a
        copy of each."""
        return self._window(table, start, end, limit)[1]

    def unverified(self, table: str, start: bytes, end: bytes | None, *, limit: int) -> Rows:
        """As `with_seals`, not looked at. For digests alone: one that is equal to the digest of rows which did verify,
        elsewhere, proves that these are the same; any other is believed by nobody."""
        self._refuse()
        try:
            return self._kv.scan(table, start, end, limit=limit)
        except DamagedKV as damage:
            raise self._damaged(damage) from None

    def window(
        self, table: str, start: bytes, end: bytes | None = None, *, limit: int | None = None
    ) -> tuple[Rows, Rows, Rows]:
        before, rows, after = self._window(table, start, end, limit)
        return _cut(before), _cut(rows), _cut(after)

    def _window(self, table: str, start: bytes, end: bytes | None, limit: int | None) -> tuple[Rows, Rows, Rows]:
        """Verified, with their seals."""
        self._refuse()
        try:
            before, rows, after = found = self._kv.window(table, start, end, limit=limit)
            _verify(table, [*before, *rows, *after])
            return found
        except DamagedKV as damage:
            raise self._damaged(damage) from None

    def commit(self, writes: Sequence[Write]) -> None:
        self._refuse()
        total = self._sum
        weights: dict[tuple[str, bytes], int] = {}  # of rows as this commit leaves them
        tops = dict(self._tops)
        sealed: list[Write] = []
        for table, key, value in writes:
            name = _name(table, key)
            weight = 0 if value is None else xxhash.xxh3_64_intdigest(value, name)
            sealed.append((table, key, None if value is None else value + weight.to_bytes(SEAL_BYTES)))
            if table in self._counted:
                at = table, key
                before = weights.get(at)
                if before is None:
                    old = self.get(table, key)
                    before = 0 if old is None else _weight(table, key, old)
                weights[at] = weight
                total += weight - before
                if key > tops.get(table, key):
                    tops[table] = key
                if self._presence is not None:
                    self._presence.add(name)
        self._tops = tops
        total &= _MASK
        if weights:
            value = total.to_bytes(8, "big")
            sealed.append((TABLE, _SUM, value + _weight(TABLE, _SUM, value).to_bytes(SEAL_BYTES)))
        try:
            self._kv.commit(sealed)
        except DamagedKV as damage:
            raise self._damaged(damage) from None
        self._sum = total

    def usage(self) -> tuple[int, int]:
        self._refuse()
        try:
            return self._kv.usage()
        except DamagedKV as damage:
            raise self._damaged(damage) from None

    def check(self, also: Iterable[str] = (), *, remember: bool = False) -> None:
        """Read all that is counted, and of other tables those named. Raises DamagedKV. Blocking, before use.

        `remember` which rows there are: from then on most of those that are not there are not looked for."""
        total, names = 0, array("Q")
        for table in sorted(self._counted):
            for rows in self._verified(table):
                total += sum(struct.unpack(f">{len(rows)}Q", b"".join([raw[-SEAL_BYTES:] for _, raw in rows])))
                if remember:
                    names.extend(map(xxhash.xxh3_64_intdigest, map(itemgetter(0), rows), repeat(_seed(table))))  # _name
        for table in also:
            for _ in self._verified(table):
                pass
        if total & _MASK != self._sum:
            raise self._damaged(DamagedKV("rows are missing, or are not the newest"))
        self._presence = Presence(names) if remember else None

    def close(self) -> None:
        self._kv.close()

    def _verified(self, table: str) -> Iterable[Rows]:
        """Pages of rows with their seals, and in their order."""
        last = b""
        try:
            while rows := self._kv.scan(table, last + b"\x00" if last else b"", limit=_PAGE):
                _verify(table, rows)
                for key, _ in rows:
                    if key <= last:
                        raise DamagedKV(f"rows of {table} are not in order")
                    last = key
                yield rows
        except DamagedKV as damage:
            raise self._damaged(damage) from None

    def _refuse(self) -> None:
        if self._damage:
            raise DamagedKV(self._damage)

    def _damaged(self, damage: DamagedKV) -> DamagedKV:
        if not self._damage:
            self._damage = str(damage.strerror)
            self._on_damage(damage)
        return damage


def _verify(table: str, rows: Rows) -> None:
    """Raises DamagedKV when a seal is not that of its row."""
    seed, digest, number = _seed(table), xxhash.xxh3_64_digest, xxhash.xxh3_64_intdigest
    for key, raw in rows:
        if raw[-SEAL_BYTES:] != digest(raw[:-SEAL_BYTES], number(key, seed)):  # `_weight`, without a call for each
            raise DamagedKV(f"a row of {table} is not what was written (key {key[:64].hex()})")


def _cut(rows: Rows) -> Rows:
    """Without their seals."""
    return [(key, raw[:-SEAL_BYTES]) for key, raw in rows]


def _weight(table: str, key: bytes, value: bytes) -> int:
    """The seal of a row, as a number."""
    return xxhash.xxh3_64_intdigest(value, _name(table, key))


def _name(table: str, key: bytes) -> int:
    return xxhash.xxh3_64_intdigest(key, _seed(table))


@cache
def _seed(table: str) -> int:
    return xxhash.xxh3_64_intdigest(table.encode())
