"""Values on command lines, as people write them: durations, sizes, rates. For `type=` of argparse."""

from __future__ import annotations

import argparse
import re

from objstore.config.kinds import parse_size

_UNITS_S = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}
_PART = re.compile(r"(\d+(?:\.\d+)?)(min|[smhd])")


def duration(text: str, *, may_be_zero: bool = False) -> float:
    """ "90s", "4h", "1h30m", "90", "0.5" -> seconds."""
    plain = "".join(text.lower().split())
    plain += "s" if plain.replace(".", "", 1).isdecimal() else ""
    parts = _PART.findall(plain)
    seconds = sum(float(number) * _UNITS_S[unit] for number, unit in parts)
    if "".join(number + unit for number, unit in parts) != plain or not (seconds or (parts and may_be_zero)):
        raise argparse.ArgumentTypeError(f'{text!r} is no duration: write one such as "90s", "30m", "4h" or "2d"')
    return seconds


def size(text: str) -> int:
    """ "10G", "500MiB" -> bytes."""
    try:
        found = parse_size(text)
    except ValueError:
        found = 0
    if found <= 0:
        raise argparse.ArgumentTypeError(f'{text!r} is no size: write one such as "10GiB", "500MB" or "1.5TiB"')
    return found


def rate(text: str) -> int:
    """ "50MiB/s" -> bytes per second."""
    try:
        found = parse_size(text.removesuffix("/s"))
    except ValueError:
        found = 0
    if found <= 0:
        raise argparse.ArgumentTypeError(f'{text!r} is no rate: write one such as "50MiB/s" or "500kB"')
    return found
