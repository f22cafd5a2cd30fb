"""Corners of answers that clients rely on."""

from __future__ import annotations

from typing import Any

from tests.s3.wire import Wire


def test_lists_name_the_checksum_algorithm_of_a_multipart_object(s3: Any, bucket: str) -> None:
    where = {"Bucket": bucket, "Key": "k"}
    upload = s3.create_multipart_upload(**where, ChecksumAlgorithm="CRC32")["UploadId"]
    part = s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=b"x", ChecksumAlgorithm="CRC32")
    parts = [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}]
    s3.complete_multipart_upload(**where, UploadId=upload, MultipartUpload={"Parts": parts})
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["ChecksumAlgorithm"] == ["CRC32"]
    assert s3.list_object_versions(Bucket=bucket)["Versions"][0]["ChecksumAlgorithm"] == ["CRC32"]


def test_uploads_behind_a_marker_that_is_the_prefix_are_listed(s3: Any, bucket: str) -> None:
    for key in ("d/", "d/a", "d/b"):
        s3.create_multipart_upload(Bucket=bucket, Key=key)
    page = s3.list_multipart_uploads(Bucket=bucket, Prefix="d/", Delimiter="/", KeyMarker="d/")
    assert [upload["Key"] for upload in page.get("Uploads", [])] == ["d/a", "d/b"]


def test_a_304_says_how_long_the_object_may_be_cached(wire: Wire, bucket: str) -> None:
    """RFC 9110 section 15.4.5. A copy to itself changes these and not the ETag: caches learn of them only so."""
    kept = {"cache-control": "max-age=60", "expires": "Tue, 01 Jan 2030 00:00:00 GMT"}
    etag = wire.request("PUT", f"/{bucket}/k", b"x", **kept).headers["etag"]
    answer = wire.request("GET", f"/{bucket}/k", if_none_match=etag)
    assert answer.status == 304
    assert {name: answer.headers.get(name) for name in kept} == kept


def test_a_copy_of_a_range_that_is_no_part_is_refused(wire: Wire, bucket: str) -> None:
    """It made a copy of the whole, and called that a success."""
    wire.request("PUT", f"/{bucket}/k", b"0123456789")
    answer = wire.request("PUT", f"/{bucket}/c", x_amz_copy_source=f"{bucket}/k", x_amz_copy_source_range="bytes=0-1")
    assert (answer.status, wire.request("HEAD", f"/{bucket}/c").status) == (501, 404)


def test_uploads_of_keys_with_nul_obey_prefix_and_marker(s3: Any, wire: Wire, bucket: str) -> None:
    """A NUL also stands between key and id in the name of an upload."""
    made = {key: s3.create_multipart_upload(Bucket=bucket, Key=key)["UploadId"] for key in ("a", "a\0b")}
    answers = [wire.request("GET", f"/{bucket}?uploads&{asked}").body for asked in ("prefix=a%00", "key-marker=a")]
    for key, upload in made.items():
        s3.abort_multipart_upload(Bucket=bucket, Key=key, UploadId=upload)
    assert [[key for key in made if made[key].encode() in body] for body in answers] == [["a\0b"], ["a\0b"]]
