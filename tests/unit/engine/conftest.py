"""Fixtures that several modules share."""

from tests.unit.engine.lister import play
from tests.unit.engine.reading_rig import with_rig

__all__ = ["play", "with_rig"]
