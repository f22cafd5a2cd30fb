"""Results as lines of a table, and two endpoints beside each other as ratios. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import attrgetter
from statistics import median
from types import MappingProxyType

from objstore.bench import plot
from objstore.bench.model import Measured, Phase, Result

OVERDUE_MIN = 2  # so many may be due in the last instant
REPAIR_S_MIN = 5.0
PAGES_DIFFER = 1.1
STOLEN = 0.05  # more is worth a word
CLIENT_BUSY = 0.85  # of a core and process: from here on the load itself may be the limit
# What bounds large objects.
_LIMITS = dict.fromkeys(("put", "multipart", "replace"), "md5 MB/s") | dict.fromkeys(
    ("get", "degraded"), "loopback MB/s"
)
_HEAD = (
    "op", "size", "conc", "op/s", "MiB/s", "p50", "p90", "p99", "p99.9", "max", "TTFB", "µs CPU/op", "MiB/CPU s",
    "errors",
)  # fmt: skip


def size_text(size: int) -> str:
    for unit, name in ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")):
        if size >= unit and size % unit == 0:
            return f"{size // unit}{name}"
    return f"{size}B"


def milliseconds(value: float) -> str:
    if value <= 0:
        return "-"
    if value < 10:
        return f"{value:.1f}ms"
    return f"{value:.0f}ms" if value < 1000 else f"{value / 1000:.1f}s"


def table(measured: Sequence[Measured]) -> list[str]:
    """One line per phase. CPU is that of the server, "-" where its processes are not known."""
    return aligned([_HEAD, *(_row(one) for one in measured)])


def _row(one: Measured) -> tuple[str, ...]:
    phase, found = one.phase, one.latency
    cpu = one.server_cpu_s
    errors = str(sum(one.errors.values())) + (f" ({one.retried} retried)" if one.retried else "")
    return (
        phase.operation, size_text(phase.size), str(phase.connections), _per_s(one.ops_per_s),
        f"{one.bytes_per_s / (1 << 20):,.1f}" if one.bytes else "-",
        *map(milliseconds, (found.p50, found.p90, found.p99, found.p999, found.longest)),
        milliseconds(one.first_byte.p50),
        f"{cpu / one.ops * 1e6:,.0f}" if cpu is not None and one.ops else "-",
        f"{one.bytes / (1 << 20) / cpu:,.0f}" if cpu and one.bytes else "-",
        errors,
    )  # fmt: skip


def notes(one: Measured, limits: Mapping[str, float] = MappingProxyType({})) -> list[str]:
    """What a reader must know of a phase beside its figures. `limits`: of the machine, as in a result."""
    name = f"{one.phase.operation} {size_text(one.phase.size)}"
    found = []
    if one.phase.operation == "repair":
        # A repair counts the bytes of shards only, and objects that lie in their registers have none.
        shards = f", with {one.bytes / (1 << 20):,.1f} MiB of shards" if one.bytes else ""
        found.append(f"{one.ops:,} objects made again in {one.seconds:.1f} s{shards}")
        if one.before is not None and one.before.p99 and one.latency.p99:
            found.append(
                f"GETs beside it, {one.phase.rate:g} per second: p50 {milliseconds(one.before.p50)} before, "
                f"{milliseconds(one.latency.p50)} during; p99 {milliseconds(one.before.p99)} before, "
                f"{milliseconds(one.latency.p99)} during: {one.latency.p99 / one.before.p99:.2f} x"
            )
    elif one.series:
        curve, unit = throughput(one)
        rates = sorted(rate for _, rate in curve)
        found.append(f"seconds: fastest {rates[-1]:,.0f} {unit}, median {median(rates):,.0f}, slowest {rates[0]:,.0f}")
    if one.phase.operation == "degraded":
        found.append('what a gateway has in its cache needs no node, unless [gateway] cache = "off"')
    found += [f"with {header}" for header in one.phase.headers]
    if one.keys:
        found.append(f"{one.keys_per_s:,.0f} keys/s")
    if one.verified:
        found.append(f"verified by digest: {one.verified:,} reads, {one.mismatches:,} mismatches")
    elif one.mismatches:
        found.append(f"{one.mismatches:,} mismatches: answers of another length or kind than was asked for")
    limit = _LIMITS.get(one.phase.operation, "")
    if one.phase.size >= 1 << 20 and one.bytes and one.seconds and limits.get(limit):
        found.append(f"{one.bytes_per_s / 1e6:,.0f} MB/s = {one.bytes_per_s / 1e6 / limits[limit]:.2f} x {limit[:-5]}")
    if one.ops and one.phase.operation != "repair":
        text = f"the load used {_busy(one):.0%} of a core per process, {_load_us(one):,.0f} µs per operation"
        if one.server_cpu_s:
            text += f", {one.client_cpu_s / one.server_cpu_s:.0%} of the server's"
        found.append(text)
    if one.server_rss_bytes:
        found.append(f"the server holds {one.server_rss_bytes / (1 << 20):,.0f} MiB")
    found += [f"{count:,} x {what}" for what, count in sorted(one.errors.items())]
    found += [f"at {mark.at_s:.1f} s: {mark.text}" for mark in one.marks]
    return [f"{name}: {text}" for text in (*found, *_doubts(one))]


def _doubts(one: Measured) -> Iterator[str]:
    """Why its figures may say less of the server than they seem to."""
    operation = one.phase.operation
    if one.overdue > max(OVERDUE_MIN, one.ops // 1000):
        yield f"{one.overdue:,} operations were due and never began: their waiting is in no percentile"
    if operation != "repair" and _busy(one) > CLIENT_BUSY:
        yield "the load may be the limit: more --processes"
    if one.stolen > STOLEN:
        yield f"the host gave {one.stolen:.0%} of this machine's cores to others: measure again when it is quiet"
    if one.early:
        yield "ended early"
    elif operation == "repair" and 0 < one.seconds < REPAIR_S_MIN:
        yield "a cluster times its repair to half a second, so this one was too short to tell a speed: more --objects"
    elif operation == "delete" and one.seconds < one.phase.seconds / 2:
        yield f"its {one.ops:,} objects were gone after {one.seconds:.2f} s: more --objects"


def _busy(one: Measured) -> float:
    """Of a core, for each process of the load."""
    return one.client_cpu_s / (one.seconds * one.processes) if one.seconds and one.processes else 0.0


def _load_us(one: Measured) -> float:
    return one.client_cpu_s / one.ops * 1e6


def whole(result: Result, *, plots: bool = False) -> list[str]:
    """`plots`: throughput over time of every phase, not only of those in which something happened."""
    lines = [f"{result.endpoint}  {result.at}" + ("  (ended early: partial)" if result.partial else "")]
    lines += ["  ".join(f"{name} {value}" for name, value in result.environment.items()), ""]
    lines += table(result.measured)
    for one in result.measured:
        lines += notes(one, result.limits)
        if plots or one.marks:
            lines += plotted(one)
    if result.limits:
        limits = "  ".join(f"{name} {value:,.0f}" for name, value in result.limits.items())
        lines += ["", f"this machine in the same run: {limits}"]
    return lines


def plotted(one: Measured) -> list[str]:
    curve, unit = throughput(one)
    drawn = plot.draw(curve, one.marks, unit=f"{unit} {title(one.phase)}", end_s=max(one.seconds, len(one.series)))
    return ["", *drawn, ""] if drawn else []


def throughput(one: Measured) -> tuple[list[tuple[float, float]], str]:
    """(second, figure) in the middle of each second, and what is counted: bytes where they are many. Of what took
    less than a second, its mean."""
    moved = one.bytes > 0 and one.phase.size >= 1 << 20
    scale = 1 << 20 if moved else 1
    curve = [(second.at_s + 0.5, (second.bytes if moved else second.ops) / scale) for second in one.series]
    if not curve and one.ops:
        curve = [(one.seconds / 2, (one.bytes_per_s if moved else one.ops_per_s) / scale)]
    return curve, "MiB/s" if moved else "op/s"


def title(phase: Phase) -> str:
    found = f"{phase.operation} {size_text(phase.size)}, {phase.connections} connections"
    return found + (f", {phase.rate:g} op/s wanted" if phase.rate else "")


# --- two endpoints --------------------------------------------------------------------------------------------

_RATIOS = (
    "op",
    "size",
    "conc",
    "rounds",
    "A op/s",
    "B op/s",
    "A/B",
    "spread",
    "A p99",
    "B p99",
    "A CPU/op",
    "B CPU/op",
)


def _per_s(operations: float) -> str:
    return f"{operations:,.0f}" if operations >= 100 else f"{operations:.3g}"


def compared(first: Sequence[Measured], second: Sequence[Measured]) -> list[str]:
    """Rounds of the same phases, first[i] measured beside second[i], if it was, and both to their end. A/B is the
    median of the ratios of the rounds; the spread is from the least to the greatest of them."""
    rows: list[tuple[str, ...]] = [_RATIOS]
    said: list[str] = []
    for kind in dict.fromkeys(_kind(one.phase) for one in first):
        pairs = [pair for pair in zip(first, second, strict=False) if all(_counts(one, kind) for one in pair)]
        name = kind[0], size_text(kind[1]), str(kind[2]), str(len(pairs))
        if not pairs:
            rows.append((*name, *["-"] * 8))
            continue
        sides = [a for a, _ in pairs], [b for _, b in pairs]
        rate, ratios, texts = _judged(pairs)
        said += [f"{title(pairs[0][0].phase)}: {text}" for text in texts]
        rows.append(
            (
                *name, *(_per_s(median(map(rate, side))) for side in sides),
                f"{median(ratios):.2f}", f"{ratios[0]:.2f}-{ratios[-1]:.2f}",
                *(milliseconds(median(one.latency.p99 for one in side)) for side in sides), *map(_cpu, sides),
            )
        )  # fmt: skip
    return aligned(rows) + said + _of_side("A", first) + _of_side("B", second)


def _judged(pairs: Sequence[tuple[Measured, Measured]]) -> tuple[Callable[[Measured], float], list[float], list[str]]:
    """What counts as the rate, the ratios in their order, and what has to be said of them."""
    by_requests = sorted(a.ops_per_s / b.ops_per_s for a, b in pairs)
    if pairs[0][0].phase.rate and all(a.latency.p50 for a, _ in pairs):
        ratios = sorted(b.latency.p50 / a.latency.p50 for a, b in pairs)
        return attrgetter("ops_per_s"), ratios, ["the rate is given, so A/B is the median latency of B over that of A"]
    if not all(a.keys and b.keys for a, b in pairs):
        return attrgetter("ops_per_s"), by_requests, []
    of_a, of_b = (median(pair[side].keys / pair[side].ops for pair in pairs) for side in (0, 1))
    texts = [f"rates are of keys; a page had {of_a:,.0f} in A, {of_b:,.0f} in B"]
    if max(of_a, of_b) > PAGES_DIFFER * min(of_a, of_b):
        texts.append(
            f"that favours the fuller pages; by requests A/B is {median(by_requests):.2f}. "
            "Without a phase that writes before it, both have as many objects"
        )
    return attrgetter("keys_per_s"), sorted(a.keys_per_s / b.keys_per_s for a, b in pairs), texts


def _counts(one: Measured, kind: tuple[str, int, int]) -> bool:
    return _kind(one.phase) == kind and one.ops > 0 and not one.early


def _of_side(side: str, measured: Sequence[Measured]) -> list[str]:
    """What the load took, and why a figure may mislead: a server that answers wrongly may be quick at it."""
    found: list[str] = []
    if costs := [_load_us(one) for one in measured if one.ops]:
        text = f"up to {max(map(_busy, measured)):.0%} of a core per process, at most {max(costs):,.0f} µs"
        found.append(f"{side}: the load used {text} per operation")
    for name in dict.fromkeys(title(one.phase) for one in measured):
        rounds = [one for one in measured if title(one.phase) == name]
        counts: Counter[str] = Counter()
        for one in rounds:
            counts.update(one.errors | {"mismatch": one.mismatches, "retried": one.retried})
        texts = [f"{count:,} x {what}" for what, count in counts.items() if count]
        texts += [f"round {number}: {text}" for number, one in enumerate(rounds, 1) for text in _doubts(one)]
        found += [f"{side}, {name}: {text}" for text in texts]
    return found


def _kind(phase: Phase) -> tuple[str, int, int]:
    return phase.operation, phase.size, phase.connections


def _cpu(found: Sequence[Measured]) -> str:
    known = [one.server_cpu_s / one.ops * 1e6 for one in found if one.server_cpu_s is not None]
    return f"{median(known):,.0f} µs" if known else "-"


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Columns; the first to the left, the others to the right."""
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    return [
        "  ".join(cell.rjust(width) if column else cell.ljust(width) for column, (cell, width) in
                  enumerate(zip(row, widths, strict=True))).rstrip()
        for row in rows
    ]  # fmt: skip
