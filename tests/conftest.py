"""What is marked `long` runs only where it is asked for, in `make prove` and so in CI: most tests that take more than
three seconds, or all but their first cases (`tests/sim/seeds.py`). No drawn example fails for being slow."""

from __future__ import annotations

import gc
import os

import pytest
from hypothesis import HealthCheck, settings

settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_collection() -> None:
    gc.disable()  # nearly all that is made from here on stays


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if os.environ.get("OBJSTORE_LONG") == "1":
        return
    for item in items:
        if item.get_closest_marker("long"):
            item.add_marker(pytest.mark.skip("takes long: set OBJSTORE_LONG=1, as make prove does"))


def pytest_collection_finish() -> None:
    """Thousands of tests and their modules are not looked through for cycles again after each simulated cluster."""
    gc.collect()
    gc.freeze()
    gc.enable()
