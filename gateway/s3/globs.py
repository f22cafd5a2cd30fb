"""Patterns of policies: * stands for any characters, ? for one, ${name} for a value of the request.

A value never acts as a pattern: a user with the name `*` is nobody else. Matching takes time in proportion to the
lengths, whatever the pattern: the parts between stars are found one after the other, each at its first place.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache

_VARIABLE = re.compile(r"\$\{([^},]+)(?:,\s*'([^']*)')?\}")
_NOT_LITERAL = re.compile(r"[*?$]")
_LITERALS = {"*": "*", "?": "?", "$": "$"}


def matches(
    pattern: str, text: str, variables: Mapping[str, tuple[str, ...]] | None, ignore_case: bool = False
) -> bool:
    """`variables`: by lower-case name; None: `${` means itself. A variable without a value matches nothing."""
    if variables is None or "${" not in pattern:
        return glob(pattern, ignore_case).match(text) is not None
    parts = _parts(pattern, variables)
    return parts is not None and _filled(parts, ignore_case).match(text) is not None


def head(pattern: str) -> str:
    """What all that it matches begins with, where case counts."""
    return _NOT_LITERAL.split(pattern, maxsplit=1)[0]


def expand(text: str, variables: Mapping[str, tuple[str, ...]] | None) -> str | None:
    """With variables replaced, where * and ? mean themselves. None: one has no value."""
    if variables is None or "${" not in text:
        return text
    parts = _parts(text, variables)
    return None if parts is None else "".join(parts)


@lru_cache(maxsize=2048)
def glob(pattern: str, ignore_case: bool = False) -> re.Pattern[str]:
    return _compile(_pieces(pattern), ignore_case)


@lru_cache(maxsize=512)
def _filled(parts: tuple[str, ...], ignore_case: bool) -> re.Pattern[str]:
    pieces: list[str] = []
    for index, part in enumerate(parts):
        pieces += [re.escape(part)] if index % 2 else _pieces(part)
    return _compile(pieces, ignore_case)


def _parts(text: str, variables: Mapping[str, tuple[str, ...]]) -> tuple[str, ...] | None:
    """What stands between variables, and their values, in turn. None: one has no value."""
    parts, at = [], 0
    for found in _VARIABLE.finditer(text):
        value = _value(found, variables)
        if value is None:
            return None
        parts += [text[at : found.start()], value]
        at = found.end()
    return (*parts, text[at:])


def _value(found: re.Match[str], variables: Mapping[str, tuple[str, ...]]) -> str | None:
    name, default = found[1].strip(), found[2]
    if name in _LITERALS:
        return _LITERALS[name]
    values = variables.get(name.lower(), ())
    return values[0] if len(values) == 1 else default


def _pieces(pattern: str) -> list[str]:
    """Regular expressions of its characters; "*" for a star."""
    return ["*" if char == "*" else "." if char == "?" else re.escape(char) for char in pattern]


def _compile(pieces: list[str], ignore_case: bool) -> re.Pattern[str]:
    runs: list[str] = [""]
    for piece in pieces:
        if piece == "*":
            runs.append("")
        else:
            runs[-1] += piece
    first, *rest = runs
    if rest:
        *middle, last = rest
        first += "".join(f"(?>.*?{run})" for run in middle if run) + f".*{last}"
    return re.compile(first + r"\Z", re.DOTALL | (re.IGNORECASE if ignore_case else 0))
