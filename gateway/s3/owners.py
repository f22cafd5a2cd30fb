"""Who owns what is here: one owner of everything, as access keys share all buckets.

x-amz-expected-bucket-owner: a request that means a bucket of somebody else must not reach this one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from gateway.s3.errors import S3Error

EXPECTED = "x-amz-expected-bucket-owner"
EXPECTED_SOURCE = "x-amz-source-expected-bucket-owner"  # of the bucket that is copied from


class Owner(NamedTuple):
    id: str
    name: str


OWNER = Owner(id="0" * 63 + "1", name="objstore")  # some clients insist on an id of 64 hex digits


def check_expected_owner(headers: Mapping[str, str]) -> None:
    """S3Error AccessDenied unless every owner that the headers name is the one that lists show."""
    for name in (EXPECTED, EXPECTED_SOURCE):
        if headers.get(name, OWNER.id) != OWNER.id:
            raise S3Error("AccessDenied", f"The bucket is not owned by the one whom {name} names.")
