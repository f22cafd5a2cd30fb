"""Rows of the store with those that wait over them, for who cannot have these committed first, or need not."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import TypeAlias

from objstore.ports import KV, Rows

Ahead: TypeAlias = Mapping[tuple[str, bytes], bytes | None]
"""Rows that are durable and not in the store yet, by table and key; None where a row is gone."""

NONE_AHEAD: Ahead = {}
LOOKED_THROUGH_MAX = 2048  # rows that wait, for each page; more are better put into the store, once


def row_of(kv: KV, ahead: Ahead, table: str, key: bytes) -> bytes | None:
    if ahead and (table, key) in ahead:
        return ahead[table, key]
    return kv.get(table, key)


class Overlaid:
    """The `scan` of a KV. `waiting`: as of some moment, which may be passed by rows of the store that were committed
    since."""

    def __init__(self, kv: KV, waiting: Ahead) -> None:
        self._kv = kv
        self._waiting = waiting
        self._keys: dict[str, list[bytes]] = {}  # of the tables that were asked for, in order
        self._removes = None in waiting.values()

    def scan(self, table: str, start: bytes, end: bytes | None = None, *, limit: int | None = None) -> Rows:
        keys = self._keys.get(table)
        if keys is None:
            keys = self._keys[table] = sorted([key for of, key in self._waiting if of == table])
        keys = keys[bisect_left(keys, start) : len(keys) if end is None else bisect_left(keys, end)]
        if not keys:
            return self._kv.scan(table, start, end, limit=limit)
        enough = limit + len(keys) if limit is not None and self._removes else limit
        found = self._kv.scan(table, start, end, limit=enough)
        if enough is not None and len(found) == enough and found:
            keys = keys[: bisect_left(keys, found[-1][0] + b"\x00")]  # what lies further may have rows before it
            if not keys:
                return found[:limit]
        rows: dict[bytes, bytes | None] = dict(found)
        rows.update((key, self._waiting[table, key]) for key in keys)
        return [(key, row) for key, row in sorted(rows.items()) if row is not None][:limit]
