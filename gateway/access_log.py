"""A line for each request. There are so many that a handler which writes JSON takes them as they are and encodes those
of a moment together; any other gets a record, as from every logger."""

from __future__ import annotations

import logging
from functools import lru_cache

import msgspec

from gateway.s3.answers import iso_date
from objstore.model.context import Line

LOG = logging.getLogger("gateway.access")
_ROOT = logging.getLogger()


class Access(Line, kw_only=True, omit_defaults=True):
    remote: str | None
    access_key: str = ""
    method: str
    path: str
    operation: str = ""
    status: int
    error: str = ""
    bytes_in: int
    bytes_out: int
    duration_ms: float


def write(
    level: int,
    now_ms: int,
    request_id: str,
    remote: str | None,
    access_key: str,
    method: str,
    path: str,
    operation: str,
    status: int,
    *,
    seconds: float,
    bytes_out: int,
    bytes_in: int = 0,
    error: str = "",
) -> None:
    """`level`: INFO or DEBUG."""
    if not LOG.isEnabledFor(level):
        return
    line = Access(
        ts=timestamp(now_ms),
        level="info" if level == logging.INFO else "debug",
        event=f"{method} {path} {status}",
        logger=LOG.name,
        request_id=request_id,
        remote=remote,
        access_key=access_key,
        method=method,
        path=path,
        operation=operation,
        status=status,
        error=error,
        bytes_in=bytes_in,
        bytes_out=bytes_out,
        duration_ms=round(seconds * 1e6) / 1000,
    )
    for handler in _ROOT.handlers:
        if level >= handler.level:
            take = getattr(handler, "take", None)
            if take is not None:
                take(line)
            else:
                handler.handle(_record(level, line))


@lru_cache(maxsize=1)
def timestamp(ms: int) -> str:
    return f"{iso_date(ms)[:-4]}{ms % 1000:03d}Z"


def _record(level: int, line: Access) -> logging.LogRecord:
    record = logging.LogRecord(LOG.name, level, __file__, 0, line.event, None, None)
    of_all = Line.__struct_fields__
    vars(record).update({name: value for name, value in msgspec.structs.asdict(line).items() if name not in of_all})
    record.request_id = line.request_id
    return record
