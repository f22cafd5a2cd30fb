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


def test_a_table_grows_with_its_fragments_until_it_is_full() -> None:
    room = 3000 * places.LOAD
    table = memoryview(bytearray(places.PAGE_BYTES + 3000 * 16 * places.WAYS))
    places.post_folder(table, b"/srv")
    for count in range(1, 2 * room):
        places.grow(table, count)
        places.post(table, count.to_bytes(21), count, 2, is_direct=False)
        if count in (7, 100, 5000, 5200, room):
            found = sum(places.find(table, n.to_bytes(21)) == (n, 2, False) for n in range(1, count + 1))
            assert found >= 0.99 * count
            assert not any(table[places.PAGE_BYTES + 52 * (count + places.LOAD) :])
    assert places.folder_of(table) == b"/srv"
