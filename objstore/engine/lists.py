"""Lists of a bucket: objects, and versions. Pages over an ordered scan; common prefixes are jumped over.

What a list of objects shows stands in the listing of each key. So does all of a key with one version; those that have
more are read, many at once.
"""

from __future__ import annotations

from bisect import bisect_left
from itertools import compress, dropwhile

from objstore.engine.buckets import Buckets
from objstore.engine.folders import Folders
from objstore.engine.keystate import NULL, shown_checksum, shown_id, state_of
from objstore.engine.listing import MANY, Rows, RowScan
from objstore.engine.many import READS_AT_ONCE, bodies_of
from objstore.engine.types import ObjectPage, VersionEntry, VersionPage
from objstore.engine.uses import Scan, Scanning
from objstore.model import limits
from objstore.model.ids import BucketId
from objstore.model.records import ListEntry, RegisterKey, Space, after_prefix, are_plain, decode, is_hidden
from objstore.register.scan import FLAT, Rollup

FEW = 16  # keys taken beyond those that are missing, as some may be hidden
LONG_BYTES = 16 * limits.KIB  # of states: to show so many versions holds up others
_END = "end"  # in a marker: no version of the key follows


class Lists:
    def __init__(self, registers: Scanning, buckets: Buckets, folders: Folders | None = None) -> None:
        self._registers = registers
        self._buckets = buckets
        self._folders = folders

    async def objects(
        self,
        bucket_name: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        limit: int = limits.LIST_PAGE_MAX,
    ) -> ObjectPage:
        lead, start, rollup = prefix.encode(), after.encode(), _rollup(prefix, delimiter)
        first = max(lead, _after_token(start, lead, rollup)) if start else lead

        async def read(bucket: BucketId) -> ObjectPage:
            return await _page(await self._scan(bucket, first, lead, limit, rollup), limit, rollup)

        _, page = await self._buckets.reading(bucket_name, read)
        return page

    async def versions(
        self,
        bucket_name: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_version: str = "",
        limit: int = limits.LIST_PAGE_MAX,
    ) -> VersionPage:
        """All versions and delete markers: by key, the newest first.

        after_key alone: keys above it; with after_version: also the older versions of that key."""
        lead, start, rollup = prefix.encode(), after_key.encode(), _rollup(prefix, delimiter)
        first = lead
        if start:
            first = max(lead, start if after_version else _after_token(start, lead, rollup))

        async def read(bucket: BucketId) -> VersionPage:
            scan = await self._scan(bucket, first, lead, limit, rollup)
            return await self._version_page(scan, bucket, limit, rollup, start, after_version)

        _, page = await self._buckets.reading(bucket_name, read)
        return page

    async def _scan(self, bucket: BucketId, first: bytes, lead: bytes, limit: int, rollup: Rollup) -> Scan:
        end = after_prefix(lead)
        rows = self._folders.find(bucket, lead, end) if self._folders is not None and lead and first == lead else None
        if rows is None:
            return self._registers.scan(bucket, Space.OBJECT, start=first, end=end, expect=limit + 1, rollup=rollup)
        if len(rows.names) >= MANY:
            await self._registers.admission.stile.cross()
        return RowScan(rows)

    async def _version_page(
        self, scan: Scan, bucket: BucketId, limit: int, rollup: Rollup, start: bytes, after_version: str
    ) -> VersionPage:
        page = VersionPage([], [], False)
        last: tuple[bytes, list[VersionEntry] | None] = (b"", None)  # key or common prefix that the page ends with

        def cut_off() -> VersionPage:
            marker = _marker(last[1], page.entries[-1]) if last[1] else ""
            return VersionPage(page.entries, page.prefixes, limit > 0, last[0].decode(), marker)

        while batch := await self._batch(scan, bucket, rollup, limit - len(page.entries) - len(page.prefixes)):
            for name, versions in batch:
                if versions is None:
                    if len(page.entries) + len(page.prefixes) >= limit:
                        return cut_off()
                    last = (name, None)
                    page.prefixes.append(name.decode())
                    continue
                for entry in _older(versions, after_version) if after_version and name == start else versions:
                    if len(page.entries) + len(page.prefixes) >= limit:
                        return cut_off()
                    last = (name, versions)
                    page.entries.append(entry)
        return page

    async def _batch(
        self, scan: Scan, bucket: BucketId, rollup: Rollup, room: int
    ) -> list[tuple[bytes, list[VersionEntry] | None]]:
        """The next keys with their versions, and common prefixes (None); [] at the end. No more than it takes to
        overfill `room` entries: each key may have a thousand."""
        found: dict[bytes, list[VersionEntry] | None] = {}
        while room >= 0 and len(found) < READS_AT_ONCE and (pair := await scan.next()) is not None:
            name, listing = pair
            if common := rollup.prefix_of(name):
                found[common], room = None, room - 1
                scan.skip_to(after_prefix(common))
            else:
                entry = decode(listing, ListEntry)
                found[name], room = _only_version(name, entry), room - entry.versions
        unread = [name for name, versions in found.items() if versions == []]
        bodies = await bodies_of(self._registers, [RegisterKey(bucket, Space.OBJECT, name) for name in unread])
        if sum(map(len, bodies)) >= LONG_BYTES:
            await self._registers.admission.stile.cross()
        found.update((name, _versions(name.decode(), body)) for name, body in zip(unread, bodies, strict=True))
        return list(found.items())


def _versions(key: str, body: bytes) -> list[VersionEntry]:
    return [
        VersionEntry(key, shown_id(one), at == 0, one.marker, one.size, one.etag, one.modified_ms, shown_checksum(one))
        for at, one in enumerate(state_of(body).versions)
    ]


def _rollup(prefix: str, delimiter: str) -> Rollup:
    return Rollup(delimiter.encode(), len(prefix.encode())) if delimiter else FLAT


def _only_version(name: bytes, entry: ListEntry) -> list[VersionEntry]:
    """[]: its register has to be read."""
    if entry.versions != 1:
        return []
    one = (entry.size, entry.etag, entry.modified_ms, entry.extra)
    return [VersionEntry(name.decode(), entry.version.hex() or NULL, True, entry.hidden, *one)]


async def _page(scan: Scan, limit: int, rollup: Rollup) -> ObjectPage:
    """As many keys at a time as the scan has before the next common prefix."""
    shown = Rows([], [])
    prefixes: list[bytes] = []
    is_truncated = False
    while not is_truncated and (batch := await scan.batch()).names:
        (names, listings), at = batch, 0
        while at < len(names) and not is_truncated:
            room = limit - len(shown.names) - len(prefixes)
            if not (common := rollup.prefix_of(names[at])):
                end = _end_of_keys(names, at, room + FEW, rollup)  # one beyond the page tells that it is truncated
                some = _unhidden(Rows(names[at:end], listings[at:end]))
                at, is_truncated = end, len(some.names) > room
                del some.names[room:], some.listings[room:]
                shown.names.extend(some.names)
                shown.listings.extend(some.listings)
            elif is_hidden(listings[at]):
                (names, listings), at = _unhidden(Rows(names[at:], listings[at:])), 0
            elif room:
                prefixes.append(common)
                at = bisect_left(names, behind := after_prefix(common), at)
                if at == len(names):
                    scan.skip_to(behind)
            else:
                is_truncated = True
    last = max(shown.names[-1:] + prefixes[-1:]) if is_truncated and limit else b""
    return ObjectPage(*shown, [prefix.decode() for prefix in prefixes], bool(last), last.decode())


def _end_of_keys(names: list[bytes], at: int, most: int, rollup: Rollup) -> int:
    """Of those from `at` on: where the next stands under a common prefix."""
    (delimiter, depth), last = rollup, min(at + most, len(names))
    if delimiter:
        for end in range(at, last):
            if names[end].find(delimiter, depth) >= 0:
                return end
    return last


def _unhidden(rows: Rows) -> Rows:
    if are_plain(rows.listings):
        return rows
    is_shown = [not is_hidden(listing) for listing in rows.listings]
    return Rows(*[list(compress(column, is_shown)) for column in rows])


def _marker(versions: list[VersionEntry], last: VersionEntry) -> str:
    """Of a page that ends with this version of a key: its id. Clients delete what they are shown, so that of the
    following one is added where the first alone would then lead elsewhere: versions stand in the order of their
    commits, not always in that of their times, and "null" has no time. That one also comes first once
    it is written anew."""
    place = versions.index(last)
    rest = versions[place + 1 :]
    may_move = last.version_id == NULL and place > 0
    if not may_move and _older(versions[:place] + rest, last.version_id) == rest:
        return last.version_id
    return f"{last.version_id}.{rest[0].version_id if rest else _END}"


def _older(versions: list[VersionEntry], marker: str) -> list[VersionEntry]:
    """What follows the version that a page ended with. When all that the marker names is gone by now: from the first on
    that is not younger, for ids begin with their time."""
    last, _, following = marker.partition(".")
    ids = [version.version_id for version in versions]
    if following == _END:
        return []
    if last in ids and not (last == NULL and following in ids):
        return versions[ids.index(last) + 1 :]
    if following in ids:
        return versions[ids.index(following) :]
    bound = following if following and following != NULL else last
    if bound == NULL:
        return []
    return list(dropwhile(lambda version: _rank(version) > bound, versions))


def _rank(version: VersionEntry) -> str:
    return f"{version.modified_ms:012x}" if version.version_id == NULL else version.version_id


def _after_token(start: bytes, lead: bytes, rollup: Rollup) -> bytes:
    """Where a page begins that follows `start`, which may be a key or a common prefix already shown."""
    if start.startswith(lead) and rollup.prefix_of(start) == start:
        return after_prefix(start)
    return start + b"\x00"
