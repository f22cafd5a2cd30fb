"""The change that does what is due of one key. Pure."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from objstore.engine.announcing import Announcement
from objstore.engine.keystate import placed, removed_all, settled_state, written
from objstore.lifecycle.rules import Action, Deed, due, due_of
from objstore.model.lifecycle import Done, LifecycleRule
from objstore.model.notification import EXPIRED, EXPIRED_MARKED
from objstore.model.records import ObjectVersion
from objstore.register.change import Change, Outcome


@dataclass(frozen=True, slots=True)
class Intent:
    """What was found due of a key, and by which rules; `marker` is what a current version may go under."""

    key: str
    seen: tuple[Action, ...]
    rules: tuple[LifecycleRule, ...]
    versioned: bool
    marker: ObjectVersion
    tell: Announcement
    migration: bytes  # id of the migration that fills the bucket, or b""
    now_ms: int
    day_ms: int


def change_of(intent: Intent) -> Change:
    """Decides again on the state that it changes (INV-23); its result tells what it did. Repeat it until that is
    nothing: one change makes one event, because events go by the ballot of their change. StillLeaving: the key is being
    renamed, and waits for the next round."""
    tells = intent.tell.may_want(EXPIRED) or intent.tell.may_want(EXPIRED_MARKED)
    at_once = 1 if tells else None

    def change(body: bytes) -> Outcome:
        state = settled_state(body)
        now = due(intent.key, state, intent.rules, intent.now_ms, intent.day_ms, versioned=intent.versioned)
        actions = due_of(intent.seen, now)[:at_once]
        gone = [action.version for action in actions if action.deed is Deed.REMOVE]
        done = Done(expired=len(gone), expired_bytes=sum([one.size for one in gone]), marked=len(actions) - len(gone))
        new = state
        if gone:
            new = removed_all(new, gone, intent.now_ms, intent.migration)
            new = intent.tell.of(new, EXPIRED, gone[0], intent.now_ms)
        if done.marked:
            new = placed(new, intent.marker, intent.now_ms)
            new = intent.tell.of(new, EXPIRED_MARKED, intent.marker, intent.now_ms)
        return written(state, new, result=msgspec.msgpack.encode(done)) if new is not state else Outcome()

    return change


def done_of(result: bytes) -> Done:
    """Of the change."""
    return msgspec.msgpack.decode(result, type=Done) if result else Done()
