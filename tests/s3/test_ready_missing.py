"""That there is no such key is told without the handler too, as the handler would, and to no others (INV-30)."""

from __future__ import annotations

import logging

import pytest

from gateway.ready import Answer
from tests.s3.rig import Heard, Rig, X, set_policy
from tests.s3.rig import rig as rig

LOGGED = ("msg", "access_key", "operation", "status", "error", "bytes_out")


def both_ways(rig: Rig, request: bytes) -> tuple[int, bool]:
    """The status, and whether it needed no handler."""

    def without_id(heard: Heard) -> Heard:
        return heard._replace(body=heard.body.replace(rig.ids[-1].encode(), b""))

    for _ in range(3):  # the bucket is read anew now and then
        handled, before = without_id(rig.ask_handler(request)), rig.handled
        assert without_id(rig.ask(request)) == handled
        if rig.handled == before:
            return handled.status, True
    return handled.status, False


@pytest.mark.parametrize("boards", [True, False])
def test_it_is_what_the_handler_makes_and_logs(
    rig: Rig, boards: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    caplog.set_level(logging.INFO, "gateway.access")
    rig.s3.delete_object(**X)
    for method in ("HEAD", "GET"):
        for key in ("x", "a <ü>&"):
            url = rig.s3.generate_presigned_url(f"{method.lower()}_object", Params=X | {"Key": key})
            for more in ("Range: bytes=1-\r\n", 'If-Match: "a"\r\n', ""):
                assert both_ways(rig, rig.request(url, method, more)) == (404, True)
                handled, was_ready = ([vars(record)[field] for field in LOGGED] for record in caplog.records[-2:])
                assert handled == was_ready
    rig.s3.put_object(Bucket="mine", Key=key, Body=b"now")
    assert rig.ask(rig.request(url)).body == b"now"


@pytest.mark.parametrize("method", ["HEAD", "GET"])
@pytest.mark.parametrize("key", ["x", "never"])
def test_it_is_kept_until_the_key_is_written(rig: Rig, method: str, key: str) -> None:
    rig.s3.delete_object(**X)
    request = rig.request(rig.s3.generate_presigned_url(f"{method.lower()}_object", X | {"Key": key}), method)
    assert {both_ways(rig, request) for _ in range(4)} == {(404, True)}
    assert request in rig.gateway.running._server.gateway._ready._answers
    rig.s3.put_object(Bucket="mine", Key=key, Body=b"now")
    assert rig.ask(request).status == 200


def test_delete_markers_and_missing_versions_are_left_to_the_handler(rig: Rig) -> None:
    rig.s3.put_bucket_versioning(Bucket="mine", VersioningConfiguration={"Status": "Enabled"})
    rig.s3.delete_object(**X)
    for more in ({}, {"VersionId": "0" * 32}):
        assert both_ways(rig, rig.request(rig.s3.generate_presigned_url("get_object", Params=X | more))) == (404, False)


def test_only_who_may_read_and_list_is_told(rig: Rig) -> None:
    request, everything = rig.request(f"{rig.world.url}/mine/none"), ["arn:aws:s3:::mine", "arn:aws:s3:::mine/*"]
    for action in ("s3:GetObject", "s3:ListBucket"):
        set_policy(rig.s3, "Allow", Action=action, Resource=everything)
        assert both_ways(rig, request) == (403, False)
    set_policy(rig.s3, "Allow", Action=["s3:GetObject", "s3:ListBucket"], Resource=everything)
    assert both_ways(rig, request) == (404, True)


def test_a_policy_that_has_changed_during_the_look_is_for_the_handler(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.s3.delete_object(**X)
    release = rig.hold_reads(monkeypatch)
    rig.line.sendall(rig.request())
    rig.let_gateway_read()
    set_policy(rig.s3, "Allow")
    monkeypatch.setattr(Answer, "render", lambda *_: b"HTTP/1.1 200 ready\r\nx-amz-request-id: 0\r\nDate: 0\r\n\r\n")
    release()
    assert rig.hear().status == 404
