"""Boards as if all processes were on one machine: neither the network nor a pause of its node hides one."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping

from objstore.model.ids import NodeId
from objstore.register.board import NAMES_AT


class SimBoards:
    """ports.Boards. Each is missed at a look with the chance `missed`, so that reads mix boards and questions."""

    def __init__(self, seed: int = 0, missed: float = 0.0) -> None:
        self._random = random.Random(seed)
        self._missed = missed
        self._boards: dict[str, tuple[NodeId, memoryview]] = {}  # by process

    def offer(self, process: str, node: NodeId, words: int = NAMES_AT + 1) -> memoryview:
        self._boards[process] = node, memoryview(bytearray(8 * words)).cast("Q")
        return self._boards[process][1]

    def end(self, process: str) -> None:
        self._boards.pop(process, None)

    def living(self) -> Mapping[NodeId, memoryview]:
        return {node: board for node, board in self._boards.values() if self._random.random() >= self._missed}

    def look_for(self, nodes: Iterable[NodeId]) -> None:
        pass
