"""Pages of lists that were dear to read, kept for as long as no change shows in them (INV-35). Pure.

Such a page costs a search for each common prefix, or a row for each tombstone that it passes. Most writes to its bucket
leave it as it is: they are elsewhere, or behind a witness (INV-33). Gateways cannot tell that, as they know a partition
by its digest. Writes pay nothing here: a page is held against the changes since its mark when it is asked for again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final, NamedTuple

from objstore.model.limits import MIB
from objstore.node.index import successor
from objstore.node.register_pages import Question
from objstore.node.register_rows import CUT
from objstore.register.scan import after, is_witness
from objstore.wire.messages import Page

BYTES_MAX: Final = 4 * MIB
_ROW_BYTES: Final = 100  # of the objects that hold a name and its listing,
_PAGE_BYTES: Final = 1000  # ... and a page and its question

Since = Callable[[int], list[bytes] | None]
"""The places of all changes that were queued after a mark, in byte order; None: not known any more."""


class _Kept(NamedTuple):
    page: Page
    mark: int
    weight: int


class KeptPages:
    def __init__(self, since: Since) -> None:
        self._since = since
        self._kept: OrderedDict[Question, _Kept] = OrderedDict()  # used last, last
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._kept)

    def find(self, questions: Sequence[Question | None], mark: int) -> list[Page | None]:
        """Those that are the same with what is queued and without. `mark`: the newest."""
        since = cache(self._since)  # most have the same mark
        return [self._find(question, mark, since) if question else None for question in questions]

    def keep(self, question: Question, page: Page, mark: int, queued: Sequence[bytes]) -> None:
        """It was read from `mark` on; `queued`: the places that were not durable then, in byte order."""
        self._drop(question)
        is_cut = len(question.kind) + max(map(len, page.names), default=0) > CUT  # then it leaves nothing out
        if is_cut or _shows(question, page, queued):
            return
        texts = (question.start, question.end, question.rollup.delimiter, *page.names, *page.listings)
        weight = _PAGE_BYTES + _ROW_BYTES * len(page.names) + sum(map(len, texts))
        self._kept[question] = _Kept(page, mark, weight)
        self._bytes += weight
        while self._bytes > BYTES_MAX:
            self._drop(next(iter(self._kept)))

    def _find(self, question: Question, mark: int, since: Since) -> Page | None:
        kept = self._kept.get(question)
        if kept is None:
            return None
        changed = since(kept.mark)
        if changed is None or _shows(question, kept.page, changed):
            self._drop(question)
            return None
        self._kept[question] = _Kept(kept.page, mark, kept.weight)
        self._kept.move_to_end(question)
        return kept.page

    def _drop(self, question: Question) -> None:
        if question in self._kept:
            self._bytes -= self._kept.pop(question).weight


def _shows(question: Question, page: Page, changed: Sequence[bytes]) -> bool:
    """Whether a change of one of these places may make it another page."""
    start, end = question.span
    if page.more:
        end = question.kind + after(page)
    at, stop = bisect_left(changed, start), bisect_left(changed, end) if end else len(changed)
    while at < stop:
        name = changed[at][len(question.kind) :]
        common = question.rollup.prefix_of(name)
        behind = successor(common) if common else None
        if behind is None:
            return True
        last = bisect_left(page.names, behind) - 1  # of the page under this prefix, if it has any
        if last < 0 or not common <= page.names[last] < name or not is_witness(page.listings[last]):
            return True
        at = bisect_left(changed, question.kind + behind, at)
    return False
