"""Plans and stops that would cost the survival of a zone, or the room to write."""

from __future__ import annotations

from objstore.model.cluster import ClusterMap, ErasureCode, View
from objstore.model.plan import Add, Change, Drain
from objstore.placement.layout import compute_layout
from objstore.placement.safety import Evidence
from objstore.placement.stopping import reasons_not_to_stop
from tests.unit.placement.test_plan import a_map, a_node, drained, ids, judged, leases, of, survey


def zoned(code: ErasureCode, *sizes: int) -> ClusterMap:
    zones = [f"z{zone}" for zone, size in enumerate(sizes) for _ in range(size)]
    nodes = tuple(a_node(number, zone=zone) for number, zone in enumerate(zones, 1))
    return ClusterMap("c" * 32, code, 7, "zfec", nodes, View(3, compute_layout(nodes, code, 7)))


def test_the_first_node_of_a_new_zone_does_not_cost_the_survival_of_a_zone() -> None:
    now, new = zoned(ErasureCode(8, 4), 6, 4, 4), a_node(99, zone="new")
    add: list[Change] = [Add(new.id, new.name)]
    assert judged(now, add, Evidence(leases(now, new), survey())) == []


def test_metadata_must_survive_the_loss_of_a_zone_too() -> None:
    now = zoned(ErasureCode(2, 2), 3, 3, 1)
    assert any("in one zone" in why for why in judged(now, [Drain(*of(7))], Evidence(leases(now), survey())))


def test_a_node_without_which_writes_find_no_room_may_not_be_stopped() -> None:
    now, everybody = a_map(), ids(*range(1, 9))
    assert reasons_not_to_stop(now, survey(), everybody, ids(1), full=ids(1, 2, 3)) == []
    assert "writes would fail" in reasons_not_to_stop(now, survey(), everybody, ids(8), full=ids(1, 2, 3))[0]


def test_shards_keep_their_zones_also_where_replicas_cannot() -> None:
    """Five replicas in two zones are three in one, whatever is done."""
    now = zoned(ErasureCode(2, 2), 4, 2)
    assert any("in one zone" in why for why in judged(now, [Drain(*of(6))], Evidence(leases(now), survey())))


def test_a_drained_node_may_be_stopped_though_the_others_are_full() -> None:
    now, seen = drained(a_map(), 8), survey()
    assert reasons_not_to_stop(now, seen, ids(*range(1, 9)), ids(8), full=ids(1, 2, 3)) == []
