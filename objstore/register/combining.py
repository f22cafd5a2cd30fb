"""Several changes of one register as one change, which takes one round and one record of an operation. Pure.

Each is applied to what the one before has left, so they take effect in that order and at the same moment (INV-38).
What each is told stays in this process. The register remembers only the number of the try, and a retry that finds it
there tells what that very try has found, whatever later ones have.
"""

from __future__ import annotations

from typing import Final, Generic, TypeAlias, TypeVar

import msgspec

from objstore.model.errors import Conflict, NotFound
from objstore.model.limits import MIB
from objstore.register.change import Change, Outcome

BODIES_BYTES_MAX: Final = MIB  # that one try goes through: each change decodes and encodes all of a body

Who = TypeVar("Who")
Answer: TypeAlias = bytes | Exception


class Alone(msgspec.Struct, frozen=True):
    """A `Change` that is never combined, as it also decides by what those before it do once they have ended."""

    change: Change

    def __call__(self, body: bytes) -> Outcome:
        return self.change(body)


class Combined(Generic[Who]):
    """A `Change` that raises nothing. It does the first of `changes`, and as many more as go with it. Who is taken
    out of these is in no later try."""

    def __init__(self, changes: dict[Who, Change]) -> None:
        self.changes = changes
        self._tries: list[dict[Who, Answer]] = []

    def __call__(self, body: bytes) -> Outcome:
        answers: dict[Who, Answer] = {}
        last, left = Outcome(), BODIES_BYTES_MAX
        for who, change in self.changes.items():
            try:
                outcome = change(body)
            except (NotFound, Conflict) as refused:
                answers[who] = refused.with_traceback(None)  # as in `apply`
            except Exception as bug:  # noqa: BLE001 - raised by him whose it is, and by no other
                answers[who] = bug
            else:
                if last.body is not None and outcome.body is not None and not _is_whole(outcome):
                    break
                answers[who] = outcome.result
                if outcome.body is not None:
                    last, body = outcome, outcome.body
            left -= len(body)
            if left <= 0 or not _is_whole(last):
                break
        self._tries.append(answers)
        return msgspec.structs.replace(last, result=b"%d" % len(self._tries))

    def answers(self, result: bytes) -> dict[Who, Answer]:
        """Given the result of the operation. Who is not among them has not been done."""
        return self._tries[int(result) - 1]


def _is_whole(outcome: Outcome) -> bool:
    """It needs nothing of the value before it or of its round, and a later one leaves nothing of it but the body."""
    is_special = outcome.kept or outcome.stamped or outcome.ids_floor or outcome.frees
    return outcome.data is not None and not is_special
