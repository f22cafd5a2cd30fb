"""`objstore serve` before it serves: flags, settings, log lines, and the lines about waiting."""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import logging
import os
import platform
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from objstore.cli import logging_lines, serve
from objstore.cli.advertised import out_of_reach, reached_by, with_port_of
from objstore.cli.coordination import Waiting
from objstore.cli.roles import ROLES
from objstore.model.context import Line
from objstore.model.errors import ConfigError
from tests.sim.coordinator import ManualClock

SECRET = "0123456789abcdef"


def parse(*argv: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    serve.configure(parser)
    return parser.parse_args(argv)


@pytest.mark.parametrize(
    ("role", "keys"),
    [
        ("coordinator", {"coordinator.data", "coordinator.listen"}),
        ("node", {"node.data", "node.listen", "node.name"}),
        ("gateway", {"gateway.listen"}),
        ("repairer", set()),
        ("all", {"node.data", "gateway.listen"}),
    ],
)
def test_flags_set_the_keys_of_their_role(role: str, keys: set[str]) -> None:
    arguments = parse("--role", role, "--data", "d", "--listen", "h:1", "--name", "x", "--coordinator", "c:2")
    assert set(serve.flags_of(arguments)) == keys | {"coordinator.address"}


def test_flags_that_are_not_given_set_nothing() -> None:
    assert serve.flags_of(parse("--role", "node")) == {}


def test_every_role_can_be_asked_for() -> None:
    for role in ROLES:
        assert serve.flags_of(parse("--role", role, "--zone", "z")) == {"node.zone": ("--zone", "z")}


def test_no_flag_takes_a_secret() -> None:
    parser = argparse.ArgumentParser()
    serve.configure(parser)
    assert not [option for action in parser._actions for option in action.option_strings if "secret" in option]


def test_no_role_starts_without_the_secret_of_its_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OBJSTORE_CONFIG", raising=False)
    with pytest.raises(ConfigError, match=r"cluster\.secret is not set, and role node needs it"):
        serve.read_config(parse("--role", "node"))


def test_check_prints_every_setting_with_its_origin(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("OBJSTORE_CLUSTER__SECRET", SECRET)
    assert serve.run(parse("--role", "node", "--check", "--zone", "z9")) == 0
    shown = capsys.readouterr().out
    rows = {line.split()[0]: line.split()[1:] for line in shown.splitlines()}
    assert rows["node.zone"] == ["z9", "flag", "--zone"]
    assert rows["cluster.code"] == ["4+2", "default"]
    assert rows["cluster.secret"] == ["(set)", "environment", "OBJSTORE_CLUSTER__SECRET"]
    assert SECRET not in shown


def test_a_json_line_has_the_fields_that_tools_rely_on() -> None:
    stream = io.StringIO()
    formatter = logging_lines.JsonFormatter("n1")
    handler = logging.StreamHandler(stream)
    handler.setFormatter(formatter)
    logger = logging.Logger("test")
    logger.addHandler(handler)
    logger.info("a %s", "b\nc", extra={"request_id": "R1", "status": 200, "operation": ""})
    try:
        raise ValueError("x")
    except ValueError:
        logger.exception("failed")
    first, second = (json.loads(line) for line in stream.getvalue().splitlines())
    assert first.pop("ts").endswith("Z")
    assert first == {
        "level": "info",
        "event": "a b\nc",
        "node": "n1",
        "logger": "test",
        "request_id": "R1",
        "status": 200,
    }
    assert second["level"] == "error" and "ValueError: x" in second["traceback"]


def test_a_text_line_has_the_same() -> None:
    record = logging.makeLogRecord({"msg": "done", "levelname": "INFO", "request_id": "R1"})
    assert logging_lines.TextFormatter("n1").format(record).endswith("info     n1  done  request_id=R1")


def test_logs_are_json_unless_they_go_to_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    before = logging.getLogger().handlers[:]
    level = logging.getLogger().level
    try:
        for stream, format, is_json in (
            (io.StringIO(), "auto", True),
            (Terminal(), "auto", False),
            (Terminal(), "json", True),
            (io.StringIO(), "text", False),
        ):
            logging_lines.set_up(format, "warning", "n1", stream)
            logging.getLogger("x").info("quiet")
            logging.getLogger("x").warning("loud")
            assert stream.getvalue().startswith("{") is is_json
            assert "quiet" not in stream.getvalue()
    finally:
        logging.captureWarnings(False)
        logging.basicConfig(handlers=before, force=True, level=level)


@pytest.mark.parametrize("is_journal", [False, True])
def test_the_journal_is_told_which_lines_are_warnings_and_errors(
    is_journal: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (tmp_path / "stderr").open("w") as stream:
        file = os.fstat(stream.fileno())
        monkeypatch.setenv("JOURNAL_STREAM", f"{file.st_dev}:{file.st_ino if is_journal else 0}")
        handler = logging_lines.Lines(stream)
        for level, text in ((logging.INFO, "a"), (logging.WARNING, "b"), (logging.CRITICAL, "c\nd")):
            handler.handle(logging.makeLogRecord({"levelno": level, "msg": text}))
    expected = "a <4>b <3>c <3>d" if is_journal else "a b c d"
    assert (tmp_path / "stderr").read_text().splitlines() == expected.split()


class _Writes(io.StringIO):
    """The text of each write."""

    def __init__(self) -> None:
        super().__init__()
        self.each: list[str] = []

    def write(self, text: str) -> int:
        self.each.append(text)
        return len(text)


def test_lines_that_inform_are_written_together_and_none_is_lost_or_late() -> None:
    stream = _Writes()
    handler = logging_lines.Lines(stream)
    logger = logging.Logger("test")
    logger.addHandler(handler)

    async def main() -> None:
        logger.info("0")
        assert stream.each == ["0\n"], "nothing was written just before"
        logger.info("1")
        logger.info("2")
        assert stream.each[1:] == []
        await asyncio.sleep(3 * logging_lines.PAUSE_S)
        assert stream.each[1:] == ["1\n2\n"]
        logger.info("3")
        logger.info("4")
        logger.error("5")
        assert stream.each[2:] == ["3\n", "4\n5\n"]
        await asyncio.sleep(3 * logging_lines.PAUSE_S)
        logger.info("6")
        logger.info("7")

    asyncio.run(main())
    assert stream.each[4:] == ["6\n"]
    handler.flush()
    logger.info("8")
    assert stream.each[5:] == ["7\n", "8\n"]


def test_lines_that_are_ready_come_between_others_in_their_order() -> None:
    stream = _Writes()
    handler = logging_lines.JsonLines(stream, "g1")
    handler.setFormatter(logging_lines.JsonFormatter("g1"))
    logger = logging.Logger("test")
    logger.addHandler(handler)

    async def main() -> None:
        for number in range(3):
            handler.take(Line(ts="T", level="info", event=f"ready {number}", logger="x"))
            logger.info("made %d", number)
        await asyncio.sleep(3 * logging_lines.PAUSE_S)

    asyncio.run(main())
    assert len(stream.each) == 2, "the first at once, the others together"
    lines = [json.loads(line) for line in "".join(stream.each).splitlines()]
    assert [line["event"] for line in lines] == [f"{kind} {i}" for i in range(3) for kind in ("ready", "made")]
    assert lines[0] == {"ts": "T", "level": "info", "event": "ready 0", "node": "g1", "logger": "x"}
    assert list(lines[1])[:5] == list(lines[0])


def test_a_full_disk_ends_nothing() -> None:
    class Full(io.StringIO):
        def write(self, text: str) -> int:
            raise OSError(28, "No space left on device")

    logger = logging.Logger("test")
    logger.addHandler(logging_lines.Lines(Full()))
    logger.error("x")


def test_waiting_is_reported_now_and_then_with_its_length_and_reason(caplog: pytest.LogCaptureFixture) -> None:
    clock = ManualClock()
    waiting = Waiting("the coordinator at h:1", clock)
    for _ in range(30):
        waiting.say("refused")
        clock.advance(0.25)
    assert [record.getMessage() for record in caplog.records] == [
        "waiting for the coordinator at h:1 since 3 s: refused",
        "waiting for the coordinator at h:1 since 6 s: refused",
    ]


def test_an_advertised_port_0_becomes_the_port_that_was_bound() -> None:
    assert with_port_of("node1:0", "127.0.0.1:7701") == "node1:7701"
    assert with_port_of("[::1]:0", "[::1]:7701") == "[::1]:7701"
    assert with_port_of("node1:80", "127.0.0.1:7701") == "node1:80"


def test_roles_are_imported_without_what_only_one_of_them_needs() -> None:
    heavy = ("aiohttp", "lmdb", "gateway", "uvloop")
    code = f"import sys, objstore.cli.serve; print([module for module in {heavy} if module in sys.modules])"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert found.stdout.strip() == "[]"


def test_a_gateway_is_reached_where_it_says_or_by_the_name_of_its_host() -> None:
    assert reached_by("", "10.0.0.1:9000") == "10.0.0.1:9000"
    assert reached_by("s3.inner:0", "0.0.0.0:9000") == "s3.inner:9000"
    assert reached_by("s3.inner:80", "127.0.0.1:9000") == "s3.inner:80"
    assert reached_by("", "0.0.0.0:9000") == f"{platform.node()}:9000"


def test_a_gateway_that_listens_everywhere_is_where_it_speaks_to_other_machines_from() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            pytest.skip("this machine has no way to others")
        own = probe.getsockname()[0]
    assert reached_by("", "0.0.0.0:9000", ["127.0.0.1", "192.0.2.1"]) == f"{own}:9000"
    assert reached_by("", "0.0.0.0:9000", ["localhost", "no.such.host.invalid"]) == f"{platform.node()}:9000"


def test_a_node_says_that_others_look_for_it_where_it_does_not_listen() -> None:
    assert 'set node.listen = "0.0.0.0:7701"' in out_of_reach("127.0.0.1:7701", "10.0.0.11:7701")
    assert "n1.inner:7701" in out_of_reach("127.0.0.1:7701", "n1.inner:7701")
    assert out_of_reach("0.0.0.0:7701", "10.0.0.11:7701") == ""
    assert out_of_reach("127.0.0.1:7701", "127.0.0.1:7701") == ""
