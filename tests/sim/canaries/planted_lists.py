"""Bugs in lists of a bucket that is being written."""

from __future__ import annotations

from tests.sim.canaries.canary import Canary, Edit

TRAIL = "objstore.register.trail"
FOLLOWING = "pytest tests/unit/engine/test_following.py"
TOGETHER = "pytest tests/unit/engine/test_together.py"

CANARIES = (
    Canary(
        "changes of a minority",
        TRAIL,
        (Edit("if is_quorum(sets, nodes):", "if nodes:"),),
        FOLLOWING,
        "INV-40: a list shows what one replica has accepted since, or lacks what that one has missed",
        limit=1,
    ),
    Canary(
        "changes without what is queued",
        TRAIL,
        (Edit(" or any(map(shows, changes.queued))", ""),),
        FOLLOWING,
        "INV-40: a name is vouched for as it was before what reads show of it already",
        limit=1,
    ),
    Canary(
        "a witness that has gone",
        TRAIL,
        (Edit("if rollup.prefix_of(name) and is_witness(listings[at]) and not is_witness(listing):", "if False:"),),
        FOLLOWING,
        "INV-40: a common prefix goes from a list with its first key",
        limit=1,
    ),
    Canary(
        "changes since another digest",
        "objstore.engine.known",
        (Edit(" and held.whole == changes.since", ""),),
        FOLLOWING,
        "INV-40: what is known gets a digest that it does not have",
        limit=1,
    ),
    Canary(
        "a folder that is not posted",
        "objstore.register.board",
        (Edit("board[slot] = mark", "pass"),),
        "ambush still",
        "INV-32: a folder seems to hold still while it is written",
    ),
    Canary(
        "a page of one who has changed since",
        "objstore.engine.pages",
        (Edit("(has_held and page.digest)", "page.digest"),),
        "pytest tests/unit/engine/test_still.py",
        "INV-32: a list shows what one acceptor alone has accepted",
        limit=1,
    ),
    Canary(
        "a list that joins one under way",
        "objstore.engine.together",
        (
            Edit(
                "return (await work([wish]))[0]",
                "found = (await work([wish]))[0]; [late.done() or late.set_result(found)"
                " for late in getattr(self._next, 'members', ())]; return found",
            ),
        ),
        TOGETHER,
        "INV-41: a list lacks what was written just before it",
        limit=1,
    ),
    Canary(
        "a list that takes the round of another for its own",
        "objstore.engine.pages",
        (Edit("brought_up(self._views[p].sets, self.pages[p], known, wish.starts[p], end, rollup)", "known"),),
        TOGETHER,
        "INV-41: what is known is shown without the changes that were told",
        limit=1,
    ),
)
