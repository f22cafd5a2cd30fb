"""What every term of a repairer works with: it outlives them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from objstore.cluster.directory import Directory
from objstore.cluster.port import Coordinator
from objstore.engine.engine import Operations
from objstore.engine.peers import Peers
from objstore.engine.reading import BlobReader
from objstore.engine.registers import Registers
from objstore.engine.short_circuit import ShortCircuit
from objstore.engine.writing import BlobWriter
from objstore.notify.sender import Sender
from objstore.ports import Clock, Random
from objstore.repair.settings import RepairSettings


@dataclass(frozen=True, slots=True)
class Office:
    name: str
    is_leader: Callable[[], bool]
    coordinator: Coordinator
    directory: Directory
    peers: Peers
    registers: Registers
    clock: Clock
    random: Random
    settings: RepairSettings
    sender: Sender | None = None  # of event notifications; None: they are not looked after here
    short: ShortCircuit | None = None

    def operations(self) -> Operations:
        """What a gateway can do with buckets and objects."""
        return Operations(self.registers, BlobWriter(self.peers), BlobReader(self.peers), self.clock, self.random)
