"""The table of places has the newest of each set, as they were last posted."""

from __future__ import annotations

import random

from objstore.model import places


def test_one_set_against_a_dictionary() -> None:
    table, chance = memoryview(bytearray(places.PAGE_BYTES + 16 * places.WAYS)), random.Random(1)
    places.post_folder(table, b"/srv/\xff")
    fragments = [chance.randbytes(21) for _ in range(2 * places.WAYS)]
    model: dict[bytes, tuple[int, int, bool]] = {}
    for fragment in chance.choices(fragments, k=500):
        model.pop(fragment, None)
        if chance.random() < 0.2:
            places.withdraw(table, fragment)
        else:
            place = model[fragment] = chance.getrandbits(32), chance.getrandbits(31), chance.random() < 0.5
            places.post(table, fragment, *place[:2], is_direct=place[2])
            model = dict([*model.items()][-places.WAYS :])
        assert [places.find(table, one) for one in fragments] == [model.get(one) for one in fragments]
    assert places.folder_of(table) == b"/srv/\xff"


def test_a_table_has_nearly_all_that_it_was_made_for() -> None:
    fragments = [number.to_bytes(21) for number in range(100_000)]
    table = memoryview(bytearray(places.table_bytes(len(fragments))))
    for fragment in fragments:
        places.post(table, fragment, 1, 2, is_direct=False)
    assert sum(places.find(table, fragment) is None for fragment in fragments) < 200
