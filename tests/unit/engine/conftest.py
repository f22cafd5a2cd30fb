"""Fixtures that several modules share."""

from tests.unit.engine.reading_rig import with_rig

__all__ = ["with_rig"]
