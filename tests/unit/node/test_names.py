"""A board lacks only what its acceptor would say that he lacks (INV-34)."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from objstore.model.records import after_prefix
from objstore.node.names import WORDS_MIN, Names
from objstore.node.register_rows import place_of
from objstore.node.service import NodeService
from objstore.ports import Later
from objstore.register.board import DEPTH_MAX, NAMES_AT, folder_around, lacks, name_of, name_of_folder
from objstore.wire.messages import RegDrop, RegFence, RegForget, RegPrepare, RegRead, RegRefused, Request
from tests.unit.node.rig import Rig, ask, ballot, with_node
from tests.unit.node.test_registers import P, accepting, key

NAME = st.lists(st.sampled_from([b"/", b"/", b"a", b"0", b"."]), max_size=3 * DEPTH_MAX).map(b"".join)


def blank(words: int) -> memoryview:
    return memoryview(bytearray(8 * words)).cast("Q")


def board_of(shows: NodeService | Names) -> memoryview:
    shows.show_on(board := blank(shows.board_words))
    return board


@pytest.mark.parametrize("name", [b"a/b", b"a/" + b"b" * 900], ids=["short", "cut"])
def test_a_name_is_there_before_its_value_is_durable_and_in_the_next_life(name: bytes) -> None:
    def lacking(board: memoryview) -> list[bool]:
        names = name_of(P, key(name)), name_of_folder(P, key(b"a/")), name_of(P, key(b"a/"))
        return [lacks(board, one, 0) for one in names]

    async def check(rig: Rig, node: NodeService) -> None:
        board = board_of(node)
        assert lacking(board) == [True, True, True]
        later = node.begin(accepting(name, 1), b"")
        assert isinstance(later, Later) and lacking(board) == [False, False, True]
        await node.close()
        again = await rig.open()
        assert lacking(board_of(again)) == [False, False, True]
        await again.close()

    with_node(check)


@pytest.mark.parametrize(
    "fence", [RegFence([P], 3), RegDrop([P], 3), RegRead(P, 3, key(b"x"), False), RegForget(P, 3, ballot(1), [], b"")]
)
def test_nothing_is_lacking_under_a_tag_that_is_refused(fence: Request) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        boards, name = [board_of(node)], name_of(P, key(b"a"))
        await ask(node, fence)
        await node.close()
        again = await rig.open()
        for board in (*boards, board_of(again)):
            assert (lacks(board, name, 2), lacks(board, name, 4)) == (False, True)
        await again.close()

    with_node(check)


def test_a_mere_promise_has_its_name_or_it_would_not_be_looked_up() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegPrepare(P, 0, key(b"a"), ballot(5)))
        board_of(node)
        assert await ask(node, accepting(b"a", 4)) == RegRefused(ballot(5))
        await node.close()
        again = await rig.open()
        assert await ask(again, accepting(b"a", 4)) == RegRefused(ballot(5))
        await again.close()

    with_node(check)


def test_nothing_is_lacking_on_a_board_that_has_no_names_yet() -> None:
    assert not lacks(blank(NAMES_AT + 1), 1, 2)


@given(st.lists(NAME, min_size=1, max_size=4), st.sampled_from([bytes(16), b"/" * 16]), NAME)
def test_no_range_that_has_a_key_lacks_its_folder(names: list[bytes], bucket: bytes, other: bytes) -> None:
    board = board_of(Names([(47, [key(name, bucket) for name in names])], 0))  # 47 is a slash
    for name in names:
        leads = [name[:length] for length in range(len(name) + 1)]
        ranges = [(lead, after_prefix(lead)) for lead in leads] + [(other, after_prefix(lead)) for lead in leads]
        for start, end in ranges:
            if start <= name and (folder := folder_around(key(start, bucket), key(end, bucket))):
                assert not lacks(board, name_of_folder(47, folder), 0)


def test_a_node_that_starts_with_many_names_has_room_for_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.node.names.WORDS_MIN", WORDS_MIN // 1000)
    names = Names([(P, [key(b"%d" % number) for number in range(5001)])], 0)
    board = board_of(names)
    for number in range(5001, 20_000):
        names.add(P, place_of(P, key(b"%d" % number)))
    lacking = [lacks(board, name_of(P, key(b"%d" % number)), 0) for number in range(30_000)]
    assert not any(lacking[:20_000]) and sum(lacking) > 9700


def test_folders_that_many_keys_share_take_room_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.node.names.WORDS_MIN", 1)
    names = Names([(P, [key(b"a/b/c/d/%d/x" % number)]) for number in range(3000)], 0)
    assert names.board_words - NAMES_AT < 6100
