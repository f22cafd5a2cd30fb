"""Log lines on stderr: text on a terminal, else one JSON object per line.

A busy process writes many lines with one system call: one that only informs, and comes within a moment after others
were written, waits for the rest of it. A warning or worse is written at once, with those that wait.

Fields: ts (UTC), level, event (the sentence), node (the process by name), logger, request_id where there is one,
and whatever the caller gave as `extra`. stdout is never written: it belongs to data.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import lru_cache
from itertools import groupby
from typing import TextIO

import msgspec

from objstore.model.context import Line, current_request

PAUSE_S = 0.02  # between two writes of lines that inform
_SECOND = "%Y-%m-%dT%H:%M:%S"
_OWN = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


def set_up(format: str, level: str, node: str, stream: TextIO | None = None) -> None:
    """Replaces whatever logging was configured before. format: auto, text or json."""
    stream = stream or sys.stderr
    as_text = format == "text" or (format == "auto" and stream.isatty())
    handler = Lines(stream) if as_text else JsonLines(stream, node)
    handler.setFormatter(TextFormatter(node) if as_text else JsonFormatter(node))
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    logging.captureWarnings(True)
    _leave_out_what_is_not_shown()


def _is_journal(stream: TextIO) -> bool:
    """Source: $JOURNAL_STREAM in systemd.exec(5)."""
    try:
        file = os.fstat(stream.fileno())
    except (OSError, ValueError):
        return False
    return os.environ.get("JOURNAL_STREAM") == f"{file.st_dev}:{file.st_ino}"


def _with_priority(text: str, level: int) -> str:
    """Source: sd-daemon(3). The journal limits the rate of each priority apart, and a busy gateway uses up that of
    lines without one in seconds."""
    mark = "<3>" if level >= logging.ERROR else "<4>" if level >= logging.WARNING else ""
    return mark + text.replace("\n", "\n" + mark)


def _leave_out_what_is_not_shown() -> None:
    """Half of the cost of a line is to find out who wrote it, and in which thread ("Optimization" in the documentation
    of logging)."""
    logging._srcfile = None
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    vars(logging)["logAsyncioTasks"] = False  # since Python 3.12


class Lines(logging.Handler):
    def __init__(self, stream: TextIO) -> None:
        super().__init__()
        self._stream = stream
        self._is_journal = _is_journal(stream)
        self._waiting: list[str | Line] = []
        self._written_at = float("-inf")  # by the clock of the loop

    def handle(self, record: logging.LogRecord) -> bool:
        """As that of all handlers, but for filters, which this one does not have."""
        with self.lock or contextlib.nullcontext():
            self.emit(record)
        return True

    def emit(self, record: logging.LogRecord) -> None:
        self._waiting.append(self._text(record))
        loop = asyncio._get_running_loop()
        if loop is None or record.levelno >= logging.WARNING or loop.time() - self._written_at >= PAUSE_S:
            self.flush()
        elif len(self._waiting) == 1:
            loop.call_later(PAUSE_S, self.flush)

    def _text(self, record: logging.LogRecord) -> str:
        try:
            text = self.format(record)
            return _with_priority(text, record.levelno) if self._is_journal else text
        except Exception:  # noqa: BLE001  as every handler of logging does: what logs must not fail by it
            self.handleError(record)
            return ""

    def flush(self) -> None:
        """Also called when the process ends."""
        with self.lock or contextlib.nullcontext():
            waiting, self._waiting = self._waiting, []
            if (loop := asyncio._get_running_loop()) is not None:
                self._written_at = loop.time()
            if text := "".join([_joined(kind, run) for kind, run in groupby(waiting, type)]):
                with contextlib.suppress(OSError, ValueError):  # a full disk, a closed terminal: nobody left to tell
                    self._stream.write(text)
                    self._stream.flush()


class JsonLines(Lines):
    def __init__(self, stream: TextIO, node: str) -> None:
        super().__init__(stream)
        self._node = node

    def take(self, line: Line) -> None:
        """One that only informs, as it is. On the loop."""
        line.node = self._node
        with self.lock or contextlib.nullcontext():
            self._waiting.append(line)
            if len(self._waiting) > 1:
                return  # written together with the first
            loop = asyncio.get_running_loop()
            if loop.time() - self._written_at >= PAUSE_S:
                self.flush()
            else:
                loop.call_later(PAUSE_S, self.flush)


def _joined(kind: type, run: Iterable[str | Line]) -> str:
    if kind is str:
        return "".join([f"{text}\n" for text in run if text])
    return _encode_lines(run).decode()


def flush() -> None:
    """Write what waits: this process may be killed from now on, and this much is to be known of it."""
    for handler in logging.getLogger().handlers:
        handler.flush()


class JsonFormatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, object] = {
            "ts": f"{_utc_second(int(record.created))}.{int(record.created * 1000) % 1000:03d}Z",
            "level": record.levelname.lower(),
            "event": record.getMessage(),
            "node": self._node,
            "logger": record.name,
            **_extra(record),
        }
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        try:
            return _encode(fields).decode()
        except UnicodeEncodeError:  # a path that is no UTF-8
            return _encode({key: _printable(value) for key, value in fields.items()}).decode()


class TextFormatter(logging.Formatter):
    def __init__(self, node: str) -> None:
        super().__init__()
        self._node = node

    def format(self, record: logging.LogRecord) -> str:
        when = datetime.fromtimestamp(record.created).strftime("%H:%M:%S")
        extra = "".join(f"  {key}={value}" for key, value in _extra(record).items())
        line = f"{when} {record.levelname.lower():<8} {self._node}  {record.getMessage()}{extra}"
        return f"{line}\n{self.formatException(record.exc_info)}" if record.exc_info else line


_encoder = msgspec.json.Encoder(enc_hook=str)
_encode, _encode_lines = _encoder.encode, _encoder.encode_lines


def _printable(value: object) -> object:
    return value.encode(errors="backslashreplace").decode() if isinstance(value, str) else value


@lru_cache(maxsize=1)
def _utc_second(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime(_SECOND)


def _extra(record: logging.LogRecord) -> dict[str, object]:
    """What the caller added, and the request that it worked for; empty values say nothing and are left out."""
    added = {key: value for key, value in vars(record).items() if key not in _OWN}
    found = {key: value for key, value in added.items() if value or (value is not None and value != "")}
    if "request_id" not in found and (request_id := current_request()):
        found["request_id"] = request_id
    return found
