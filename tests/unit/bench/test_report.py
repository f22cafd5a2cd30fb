"""Tables and ratios."""

from __future__ import annotations

import msgspec

from objstore.bench.model import Mark, Measured, Phase, Quantiles, Result, Second, Tick, decode_result, encode_result
from objstore.bench.report import compared, notes, table, throughput, whole
from objstore.bench.session import Series

PHASE = Phase("get", 1 << 20, 16, 10.0, 2.0, verify=True)


def measured(ops: int, **more: object) -> Measured:
    found = Measured(
        phase=PHASE, seconds=10.0, ops=ops, bytes=ops << 20, errors={}, retried=0,
        latency=Quantiles(1.0, 2.0, 30.0, 400.0, 5000.0, 1.5), first_byte=Quantiles(0.5),
        series=[Second(float(at), ops // 10, (ops // 10) << 20, 0) for at in range(10)],
        client_cpu_s=1.0, processes=1, server_cpu_s=2.0, verified=ops,
    )  # fmt: skip
    return msgspec.structs.replace(found, **more)


def test_a_row_of_the_table() -> None:
    head, row = table([measured(1000)])
    found = dict(zip(head.replace("µs CPU/op", "cpu").replace("MiB/CPU s", "per").split(), row.split(), strict=True))
    assert found == {
        "op": "get", "size": "1MiB", "conc": "16", "op/s": "100", "MiB/s": "100.0", "p50": "1.0ms", "p90": "2.0ms",
        "p99": "30ms", "p99.9": "400ms", "max": "5.0s", "TTFB": "0.5ms", "cpu": "2,000", "per": "500", "errors": "0",
    }  # fmt: skip


def test_what_must_be_known_beside_the_figures_is_said() -> None:
    one = measured(1000, mismatches=2, errors={"503 SlowDown": 3}, marks=[Mark(5.0, "killed n3")], client_cpu_s=9.5)
    result = Result("x", "2026-01-31T00:00:00Z", {"cpus": "2"}, [one], partial=True)
    text = "\n".join(whole(result))
    for said in ("partial", "2 mismatches", "3 x 503 SlowDown", "at 5.0 s: killed n3", "may be the limit"):
        assert said in text
    assert decode_result(encode_result(result)) == result


def test_a_busy_host_is_named() -> None:
    assert "host gave 24%" in "".join(notes(measured(1, stolen=0.24))) and "host" not in "".join(notes(measured(1)))


def test_the_second_in_which_deletes_run_out_of_objects_is_no_slow_one() -> None:
    series = Series(PHASE, lambda *_: None)
    for at_s, ops in ((0.5, 350), (1.0, 350), (1.5, 350), (1.97, 330)):
        series.add(0, Tick(at_s, ops, 0, 0))
    assert series.seconds == [Second(0.0, 700, 0, 0)]


def test_what_took_less_than_a_second_is_drawn_at_its_mean() -> None:
    assert throughput(measured(100, seconds=0.5, series=[])) == ([(0.25, 200.0)], "MiB/s")


def test_ratios_are_of_rounds_beside_each_other() -> None:
    """A machine that slows down over time slows both: each round is judged for itself."""
    first, second = [measured(n) for n in (2000, 1000, 300)], [measured(n) for n in (1000, 500, 100)]
    head, row, *_ = compared(first, second)
    cells = row.split()
    assert cells[:8] == ["get", "1MiB", "16", "3", "100", "50", "2.00", "2.00-3.00"]
    assert head.split()[:4] == ["op", "size", "conc", "rounds"]


def test_rounds_without_any_answer_have_no_ratio() -> None:
    assert "-" in compared([measured(0)], [measured(10)])[1]


def test_a_round_that_was_ended_early_has_no_ratio() -> None:
    lines = compared([measured(100), measured(100)], [measured(100), measured(10, early=True)])
    assert lines[1].split()[3:8] == ["1", "10", "10", "1.00", "1.00-1.00"]
    assert lines[-1] == "B, get 1MiB, 16 connections: round 2: ended early"


def test_lists_are_compared_by_their_keys() -> None:
    _, row, pages, doubt, *_ = compared([measured(400, keys=100_000)], [measured(100, keys=100_000)])
    assert row.split()[4:7] == ["10,000", "10,000", "1.00"] and pages.endswith("a page had 250 in A, 1,000 in B")
    assert "by requests A/B is 4.00" in doubt
    assert "by requests" not in "".join(compared([measured(400, keys=400_000)], [measured(100, keys=99_000)]))


def test_at_a_given_rate_latencies_are_compared_and_not_how_many_happened_to_be_due() -> None:
    phase = msgspec.structs.replace(PHASE, rate=10.0)
    _, row, said, *_ = compared([measured(80, phase=phase)], [measured(120, phase=phase, latency=Quantiles(3.0))])
    assert row.split()[4:7] == ["8", "12", "3.00"] and "median latency" in said


def test_a_comparison_says_what_the_load_took_and_why_figures_may_mislead() -> None:
    text = "\n".join(compared([measured(1000)], [measured(1000, retried=7, overdue=50, stolen=0.2, client_cpu_s=9.5)]))
    assert "A: the load used up to 10% of a core per process, at most 1,000 µs per operation" in text
    assert "A, get" not in text
    for said in ("7 x retried", "50 operations were due", "host gave 20%", "may be the limit"):
        assert said in text


def test_a_short_repair_tells_no_speed() -> None:
    repair = msgspec.structs.replace(PHASE, operation="repair")
    short, long = ("".join(notes(measured(10, phase=repair, seconds=seconds))) for seconds in (1.5, 10.0))
    assert "too short" in short and "too short" not in long


def test_a_repair_tells_bytes_only_where_there_were_shards() -> None:
    repair = msgspec.structs.replace(PHASE, operation="repair")
    assert notes(measured(10, phase=repair))[0].endswith("10 objects made again in 10.0 s, with 10.0 MiB of shards")
    assert notes(measured(10, phase=repair, bytes=0))[0].endswith("10 objects made again in 10.0 s")
