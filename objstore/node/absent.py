"""What the absent registers of each partition refuse, those where nothing is accepted: two ballots for all of them.

    floor     everything up to it may have happened there, and been forgotten (INV-11)
    reserved  somebody may write there under this ballot and ask for no promise: lower ones are refused (INV-27)

Both refuse from the moment they are asked for, and are durable before anybody is told.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from objstore.model.errors import ObjstoreError
from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit
from objstore.node.journal_format import encode_floor, encode_promise
from objstore.ports import KV
from objstore.register import acceptor
from objstore.register.acceptor import NONE, AcceptorState


class AbsentRegisters:
    def __init__(self, kv: KV, commits: GroupCommit) -> None:
        self._kv = kv
        self._commits = commits
        self._floors: dict[int, bytes] = {}
        self._reserved: dict[int, bytes] = {}

    def recover(self) -> None:
        """Blocking, at start."""
        self._floors.update(rows.floors(self._kv))

    def recall(self, partition: int) -> None:
        """As it is durable. After a start with a full index that is by a row which still waits."""
        place = rows.place_of(partition, b"")
        self._reserved[partition] = rows.load(self._kv, place, None, ahead=self._commits.ahead).acceptor.promised

    def floor(self, partition: int) -> bytes:
        return self._floors.get(partition, NONE)

    def reserved(self, partition: int) -> bytes:
        return self._reserved.get(partition, NONE)

    def state(self, partition: int, state: AcceptorState) -> AcceptorState:
        """Of a register there: with the promise that it shares, if it is absent."""
        reserved = self._reserved.get(partition)
        return state if reserved is None else acceptor.sharing(state, reserved)

    def raise_floor(self, partition: int, floor: bytes) -> None:
        """Durable before whatever is queued from now on."""
        self._commits.submit(
            [rows.floor_write(partition, floor)],
            records=[encode_floor(partition, floor)],
            settled=self._reread_after(partition),
        )
        self._floors[partition] = floor

    def reserve(self, partition: int, ballot: bytes) -> asyncio.Future[None]:
        """Done when it is durable."""
        done = self._commits.submit(
            rows.reservation(partition, ballot),
            records=[encode_promise(partition, b"", ballot)],
            settled=self._reread_after(partition),
        )
        self._reserved[partition] = ballot
        return done

    def drop(self, partition: int) -> None:
        self._floors.pop(partition, None)
        self._reserved.pop(partition, None)

    def reread(self, partition: int) -> None:
        """Something that was asked for did not become durable."""
        if self._commits.fatal is None:
            self._floors[partition] = rows.read_floor(self._kv, partition)
            self.recall(partition)

    def _reread_after(self, partition: int) -> Callable[[ObjstoreError | None], None]:
        return lambda error: self.reread(partition) if error is not None else None
