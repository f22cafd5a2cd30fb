"""XML both ways: escaping and elements for answers, a bounded strict parser for request bodies.

Not here: which document has which elements (`answers`, `bodies`). Writing: XML 1.0 has no form for most control
characters, not even as a reference; such a character becomes U+FFFD, and lists avoid it by switching to
encoding-type=url (`representable`). Reading: no DTD, so no entities to expand; size and depth are bounded;
namespaces are dropped, because clients send any of three or none.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from xml.parsers import expat

DECLARATION = b'<?xml version="1.0" encoding="UTF-8"?>\n'
NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
DEPTH_MAX = 8
ELEMENTS_MAX = 50_000  # 1,000 lifecycle rules with ten tags each
PIECE_BYTES = 16 << 10  # that `children` reads at a time
CHILD_BYTES_MAX = 64 << 10  # with what stands before it: expat reads a long token anew with each piece

_FORBIDDEN = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")  # XML 1.0, section 2.2
_MARKUP = re.compile('[&<>"\r]')
_SPECIAL = re.compile(f"{_FORBIDDEN.pattern}|{_MARKUP.pattern}")
_REFERENCE = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "\r": "&#13;"}  # section 2.11: CR reads as LF

_ASCII_SPECIAL = bytes(code for code in range(128) if _SPECIAL.search(chr(code)))
_ASCII_FORBIDDEN = bytes(code for code in range(128) if _FORBIDDEN.search(chr(code)))


class XMLError(ValueError):
    """A body that is not acceptable XML; the text says why."""


def representable(text: str) -> bool:
    """Whether a parser would read exactly `text` from `escape(text)`."""
    return _is_without(text, _ASCII_FORBIDDEN)


def escape(text: str) -> str:
    """Character data of an element; characters that XML 1.0 cannot carry become U+FFFD."""
    if _SPECIAL.search(text) is None:
        return text
    return _FORBIDDEN.sub("\ufffd", _with_references(text))


def escape_all(texts: list[str]) -> list[str]:
    """`escape` of each. A list has thousands, and few with something to escape."""
    if _is_without(whole := "".join(texts), _ASCII_SPECIAL):
        return texts
    return _with_references("\0".join(texts)).split("\0") if representable(whole) else [*map(escape, texts)]


def _with_references(text: str) -> str:
    for char, reference in _REFERENCE.items():  # "&" is the first
        text = text.replace(char, reference)
    return text


def _is_without(text: str, of_ascii: bytes) -> bool:
    """It has none of these bytes, nor what is forbidden beyond ASCII. Several times as fast as an expression."""
    try:
        raw = text.encode()
    except UnicodeEncodeError:  # a surrogate
        return False
    return len(raw.translate(None, of_ascii)) == len(raw) and "\ufffe" not in text and "\uffff" not in text


def element(name: str, value: str | int | bool) -> str:
    """<name>escaped value</name>; a bool is written as true or false."""
    if isinstance(value, str):
        text = escape(value)
    elif isinstance(value, bool):
        text = "true" if value else "false"
    else:
        text = str(value)
    return f"<{name}>{text}</{name}>"


def document(root: str, *content: str, namespace: bool = True) -> bytes:
    """A whole document around the pieces of `content`, which are markup already. Joined here, once: a list has
    hundreds of kilobytes, of which each copy counts."""
    attribute = f' xmlns="{NAMESPACE}"' if namespace else ""
    return "".join((DECLARATION.decode(), f"<{root}{attribute}>", *content, f"</{root}>")).encode()


@dataclass(slots=True)
class Node:
    """An element read: its local name, the text before, between and after its children, and they in order."""

    name: str
    text: str = ""
    children: list[Node] = field(default_factory=list)

    def all(self, name: str) -> list[Node]:
        return [child for child in self.children if child.name == name]

    def only(self, name: str) -> str | None:
        """The text of the one child of that name, or None; XMLError when there are several."""
        found = self.all(name)
        if len(found) > 1:
            raise XMLError(f"{self.name} has {len(found)} elements {name}, at most one may be given")
        return found[0].text if found else None


class _Builder:
    """Collects the events of expat into Nodes."""

    def __init__(self, root: str, elements_max: int, *, of_each_child: bool = False) -> None:
        self.root = Node(root)
        self._elements_max = self._elements_left = elements_max
        self._of_each_child = of_each_child
        self._open: list[Node] = []
        self._text: list[list[str]] = []

    def take_whole_children(self) -> list[Node]:
        """Of the root, which has them no more."""
        children = self.root.children
        whole = len(children) - (len(self._open) > 1)
        self.root.children = children[whole:]
        return children[:whole]

    def start(self, name: str, _attributes: dict[str, str]) -> None:
        node = Node(name.rpartition(":")[2])
        if len(self._open) >= DEPTH_MAX:
            raise XMLError(f"elements are nested deeper than {DEPTH_MAX}")
        if self._of_each_child and len(self._open) == 1:
            self._elements_left = self._elements_max
        self._elements_left -= 1
        if self._elements_left < 0:
            within = f"one element of {self.root.name}" if self._of_each_child else "the document"
            raise XMLError(f"there are too many elements: {within} may have {self._elements_max}")
        if self._open:
            self._open[-1].children.append(node)
        elif node.name == self.root.name:
            self.root = node
        else:
            raise XMLError(f"the root element is {node.name}, expected {self.root.name}")
        self._open.append(node)
        self._text.append([])

    def end(self, _name: str) -> None:
        self._open.pop().text = "".join(self._text.pop())

    def data(self, text: str) -> None:
        self._text[-1].append(text)

    def doctype(self, *_declaration: object) -> None:
        raise XMLError("a document type declaration is not allowed")


def parse(body: bytes, root: str, *, size_max: int, elements_max: int = ELEMENTS_MAX) -> Node:
    """The document, whose root must be called `root`; XMLError otherwise."""
    _check_size(body, size_max)
    builder = _Builder(root, elements_max)
    _feed(_parser(builder), body, is_last=True)
    return builder.root


def children(body: bytes, root: str, *, size_max: int, elements_max: int) -> Iterator[Node]:
    """Those of the root, each with at most so many elements, as they are read: the caller can do other things in
    between. XMLError may come after some of them."""
    _check_size(body, size_max)
    builder = _Builder(root, elements_max, of_each_child=True)
    parser = _parser(builder)
    since = 0
    for at in range(0, len(body) + 1, PIECE_BYTES):
        if at - since > CHILD_BYTES_MAX:
            raise XMLError(f"no element of {root} ends within {CHILD_BYTES_MAX} bytes; leave out blanks and comments")
        _feed(parser, body[at : at + PIECE_BYTES], is_last=at + PIECE_BYTES > len(body))
        if whole := builder.take_whole_children():
            since = at + PIECE_BYTES
            yield from whole


def _check_size(body: bytes, size_max: int) -> None:
    if len(body) > size_max:
        raise XMLError(f"the body has {len(body)} bytes, at most {size_max} are allowed")


def _parser(builder: _Builder) -> expat.XMLParserType:
    parser = expat.ParserCreate()  # with namespaces each name would be as long as its URI
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.data
    parser.StartDoctypeDeclHandler = builder.doctype
    parser.buffer_text = True
    return parser


def _feed(parser: expat.XMLParserType, piece: bytes, *, is_last: bool) -> None:
    try:
        parser.Parse(piece, is_last)
    except XMLError:
        raise
    except (expat.ExpatError, LookupError, ValueError) as error:  # the last two: a declared encoding Python lacks
        raise XMLError(f"not well-formed XML: {error}") from error
