"""Reasons that are about machines and processes, not about data: clocks, disks, indexes, versions. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from objstore.admin import figures
from objstore.admin.status import Reason
from objstore.model.cluster import GatewayLease, NodeLease

SKEW_S = 5.0
SYNC_SLOW_MS = 1000
SYNC_ODD_MS = 100  # this is slow, too, where it is
SYNC_ODD_TIMES = 10  # times what the others take
INDEX_NEARFULL = 0.8


def median_ms(clocks: Mapping[str, int]) -> int:
    """What time it is for the nodes, relative to the clock of whoever asked: that one may be wrong."""
    return sorted(clocks.values())[len(clocks) // 2] if clocks else 0  # `statistics` is slow to import


def skews_s(nodes: Sequence[NodeLease], clocks: Mapping[str, int]) -> dict[str, float]:
    """By node id, each clock minus the median of all. `clocks`: what each address said, in ms, relative to the clock of
    whoever asked."""
    middle = median_ms(clocks)
    return {node.id: (clocks[node.address] - middle) / 1000 for node in nodes if node.address in clocks}


def machine_reasons(
    nodes: Sequence[NodeLease], others: Sequence[GatewayLease], clocks: Mapping[str, int]
) -> list[Reason]:
    reasons = []
    skews = skews_s(nodes, clocks)
    ahead = [(node.name, skews.get(node.id, 0.0)) for node in nodes]
    ahead += [(other.name, other.clock_ms / 1000) for other in others]
    if wrong := {name: seconds for name, seconds in ahead if abs(seconds) > SKEW_S}:
        shown = ", ".join(f"{name} is {_ahead(seconds)}" for name, seconds in sorted(wrong.items()))
        reasons.append(Reason("CLOCK_SKEW", f"clocks differ: {shown}"))
    syncs = sorted(node.sync_ms for node in nodes if node.sync_ms)
    usual_ms = syncs[len(syncs) // 2] if syncs else 0
    for node in sorted(nodes, key=lambda node: node.name):
        where = f"{node.name} (zone {node.zone})"
        is_odd = node.sync_ms > max(SYNC_ODD_MS, SYNC_ODD_TIMES * usual_ms)
        if is_odd or node.sync_ms > SYNC_SLOW_MS:
            text = f"{where} takes {node.sync_ms} ms to make a write durable"
            text += f", {node.sync_ms // usual_ms} times as long as others" if is_odd else ""
            reasons.append(Reason("FSYNC_SLOW", text))
        if node.index_size_bytes and node.index_used_bytes > INDEX_NEARFULL * node.index_size_bytes:
            used, size = figures.size(node.index_used_bytes), figures.size(node.index_size_bytes)
            reasons.append(Reason("MAP_NEARFULL", f"{where}: {used} of {size} of its metadata index used"))
        if sufferers := sorted(other.name for other in others if node.name in other.slow):
            works = ", ".join(sorted({work for other in others for work in other.slow.get(node.name, ())}))
            text = f"{where} is much slower than the others ({works}), as seen from {' '.join(sufferers)}"
            reasons.append(Reason("NODE_SLOW", text))
    versions = sorted({node.version for node in nodes} | {other.version for other in others})
    if len(versions) > 1:
        reasons.append(Reason("VERSION_MIXED", f"processes of different versions: {', '.join(versions)}"))
    return reasons + _config_reasons(others)


def _config_reasons(processes: Sequence[GatewayLease]) -> list[Reason]:
    """Settings that should be the same everywhere. A key that only some gateways know fails every other request."""
    found: dict[str, dict[str, list[str]]] = {}
    for process in sorted(processes, key=lambda process: process.name):
        for key, digest in process.settings.items():
            found.setdefault(key, {}).setdefault(digest, []).append(process.name)
    return [
        Reason("CONFIG_MIXED", f"{key} is not the same: {' | '.join(map(' '.join, groups.values()))}")
        for key, groups in found.items()
        if len(groups) > 1
    ]


def _ahead(seconds: float) -> str:
    return f"{figures.duration(abs(seconds))} {'ahead' if seconds > 0 else 'behind'}"
