"""XML: what is written is read back, and what is read is bounded."""

from __future__ import annotations

from functools import partial
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.s3 import xml

ANY = st.text(st.characters(codec="utf-8"))


@settings(deadline=None)
@given(ANY)
def test_what_is_escaped_is_read_back_by_a_parser(text: str) -> None:
    body = xml.document("R", xml.element("E", text))
    read = ElementTree.fromstring(body).findtext(f"{{{xml.NAMESPACE}}}E") or ""
    if xml.representable(text):
        assert read == text
    assert len(read) == len(text)
    assert xml.parse(body, "R", size_max=1 << 20).only("E") == read


@given(st.lists(st.text('a&<>"\r\nü') | st.text("a&\0\ufffe")))
def test_many_are_escaped_as_each_alone(texts: list[str]) -> None:
    assert xml.escape_all(texts) == [xml.escape(text) for text in texts]


def test_the_forbidden_characters_are_those_that_a_parser_refuses() -> None:
    for code in (*range(0x20), 0x7F, 0x85, 0xFFFD, 0xFFFE, 0xFFFF, 0x10FFFF):
        try:
            read = ElementTree.fromstring(f"<a>&#{code};</a>").text
        except ElementTree.ParseError:
            read = None
        assert xml.representable(chr(code)) == (read == chr(code)), hex(code)
    assert not xml.representable("\ud800")


def test_the_bytes_of_an_escape_are_those_of_s3() -> None:
    assert xml.escape("a&b<c>d\"e'f\rg\nh\ti") == "a&amp;b&lt;c&gt;d&quot;e'f&#13;g\nh\ti"
    assert xml.document("R", xml.element("A", True) + xml.element("B", 7), namespace=False) == (
        b'<?xml version="1.0" encoding="UTF-8"?>\n<R><A>true</A><B>7</B></R>'
    )


@pytest.mark.parametrize(
    "body",
    [
        b"<R><E>x</E></R>",
        b'<R xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><E>x</E></R>',
        b'<n:R xmlns:n="urn:other"><n:E>x</n:E></n:R>',
        '<?xml version="1.0" encoding="UTF-16"?><R><E>x</E></R>'.encode("utf-16"),
    ],
)
def test_any_namespace_or_none_is_read(body: bytes) -> None:
    assert xml.parse(body, "R", size_max=1000).only("E") == "x"


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<R>",
        b"<R></S>",
        b"<S></S>",
        b"<R>\xff</R>",
        b"<R>&nope;</R>",
        b"<!DOCTYPE R><R></R>",
        b'<!DOCTYPE R [<!ENTITY a "b">]><R>&a;</R>',
        b'<!DOCTYPE R SYSTEM "file:///etc/passwd"><R></R>',
        b"<R></R><R></R>",
        b"<R>" + b"<a>" * 9 + b"</a>" * 9 + b"</R>",
        b"<R>" + b" " * 1000 + b"</R>",
        b'<?xml version="1.0" encoding="nonsense"?><R></R>',
        b'<?xml version="1.0" encoding="shift_jis"?><R></R>',
        b'<?xml version="1.0" encoding="hex"?><R></R>',
    ],
)
def test_what_is_malformed_or_too_much_is_refused(body: bytes) -> None:
    with pytest.raises(xml.XMLError):
        xml.parse(body, "R", size_max=1000)


def test_an_element_that_may_come_once_is_refused_twice() -> None:
    node = xml.parse(b"<R><E>1</E><E>2</E></R>", "R", size_max=100)
    assert [child.text for child in node.all("E")] == ["1", "2"]
    with pytest.raises(xml.XMLError):
        node.only("E")


@pytest.mark.parametrize("piece", [1, 2, 7, 64, 1000])
def test_children_are_those_of_the_whole_however_it_is_cut(piece: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(xml, "PIECE_BYTES", piece)
    for pad in range(9):
        body = f"<R>{' ' * pad}<A>ü&amp;<B>1</B></A><!-- <A> --><C/>x<A><B/>2</A></R>".encode()
        read = partial(xml.children, root="R", size_max=1000, elements_max=2)
        assert list(read(body)) == xml.parse(body, "R", size_max=1000).children
        for bad in (b"", body[:-1], body + b"<R/>", body.replace(b"R>", b"S>"), body.replace(b"<B/>", b"<B/><B/>")):
            with pytest.raises(xml.XMLError):
                list(read(bad))


def test_the_first_child_comes_before_all_is_read() -> None:
    body = b"<R>" + b"<A/>" * xml.PIECE_BYTES + b"</wrong>"
    assert next(xml.children(body, "R", size_max=len(body), elements_max=1)).name == "A"


@pytest.mark.parametrize("filler", [b"%b", b"<!--%b-->", b"<A>%b</A>"])
def test_nobody_waits_long_for_the_next_child(filler: bytes) -> None:
    def count(blanks: int) -> int:
        body = b"<R>" + (filler % (b" " * blanks) + b"<A/>") * 20 + b"</R>"
        return len(list(xml.children(body, "R", size_max=len(body), elements_max=1)))

    assert count(xml.PIECE_BYTES) >= 20
    with pytest.raises(xml.XMLError, match="ends within"):
        count(2 * xml.CHILD_BYTES_MAX)
