"""Bugs in the consensus of one register (objstore/register) and in its shell (objstore/engine/registers.py)."""

from __future__ import annotations

from tests.sim.canaries.canary import Canary, Edit

CHANGE = "objstore.register.change"
PROPOSER = "objstore.register.proposer"
ACCEPTOR = "objstore.register.acceptor"
QUORUM = "objstore.register.quorum"
SHELL = "objstore.engine.registers"
COMBINING = "objstore.register.combining"
TURNS = "objstore.engine.turns"
COPIES = "objstore.register.copies"
WRITTEN = "objstore.register.written"
VOUCHING = "objstore.engine.vouching"
RESERVING = "objstore.engine.reserving"
CHANGED = "objstore.node.changed"
ACCEPTORS = "objstore.node.registers"

CANARIES = (
    Canary(
        "no operation id",
        CHANGE,
        (Edit("if record.op == op:", "if record.op == op and first_accept is None:"),),
        "explorer",
        "a retry does not look whether its first try took effect",
        limit=500,
        quick=True,
    ),
    Canary(
        "pruned result unnoticed",
        CHANGE,
        (
            Edit(
                "return kept, max([register.ops_floor, *(r.ballot_time for r in dropped)])",
                "return kept, register.ops_floor",
            ),
        ),
        "ambush forgotten",
        "results of operations are pruned, and the floor that tells a late retry so is not raised",
        limit=50,
        quick=True,
    ),
    Canary(
        "records of others taken out",
        CHANGE,
        (Edit("op.startswith(self._prefix) and op not in self._open", "op not in self._open"),),
        "ambush crowds",
        "INV-3: a process takes every operation for ended that is not one of its own under way",
        limit=30,
    ),
    Canary(
        "answers of the last try",
        COMBINING,
        (Edit("self._tries[int(result) - 1]", "self._tries[-1]"),),
        "pytest tests/unit/register/test_combining.py",
        "INV-38: combined changes are told what their last try has found, though an earlier one took effect",
    ),
    Canary(
        "a member of a group goes on alone",
        TURNS,
        (Edit("(moved_at > since or one.group is not None)", "moved_at > since"),),
        "ambush crowds",
        "INV-38: who has waited long tries by himself, while the group that has his change is still under way",
        limit=30,
    ),
    Canary(
        "read without write-back",
        PROPOSER,
        (
            Edit(
                "if (top == _NOTHING or best.has_data or not self._with_data) and self._is_majority(holders):",
                "if top == _NOTHING or best.has_data or not self._with_data:",
            ),
        ),
        "explorer",
        "a read returns the highest value of its majority without making sure that a majority has it",
        limit=2000,
        quick=True,
    ),
    Canary(
        "adopt any value",
        PROPOSER,
        (
            Edit(
                "value = self._replies[holders[0]].value if top != _NOTHING else _absent(self._replies.values())",
                "value = next((r.value for r in self._replies.values() if r.state.state), ABSENT)",
            ),
        ),
        "explorer",
        "a write round builds on the first value it hears of instead of the one with the highest ballot",
        limit=500,
        quick=True,
    ),
    Canary(
        "shortcut after an accept",
        PROPOSER,
        (Edit("if chosen.met and self._first:", "if chosen.met:"),),
        "ambush withdrawn",
        "INV-3: a retry that changes nothing rests on an agreeing majority though its own accept may still win",
        limit=60,
    ),
    Canary(
        "refused at an unconfirmed value",
        PROPOSER,
        (Edit("if chosen.met and self._first:", "if self._first:"),),
        "explorer",
        "a condition is refused because of a value that only one acceptor has",
        limit=20_000,
    ),
    Canary(
        "install ignores promises",
        ACCEPTOR,
        (
            Edit(
                "if ballot >= state.promised and ballot > _past(state, floor):\n"
                "        return AcceptorState(ballot, ballot), True",
                "if ballot > _past(state, floor):\n"
                "        return AcceptorState(max(ballot, state.promised), ballot), True",
            ),
            Edit(
                "return install(state, ballot, floor)",
                "return (AcceptorState(ballot, ballot), True)"
                " if ballot >= state.promised and ballot > _past(state, floor) else (state, False)",
            ),
        ),
        "pytest tests/unit/node/test_registers.py",
        "a value that is copied at a layout change overrides what the acceptor promised to a rival",
        limit=1,
    ),
    Canary(
        "accept below a promise",
        ACCEPTOR,
        (
            Edit(
                "return install(state, ballot, floor)",
                "return (AcceptorState(max(ballot, state.promised), ballot), True)"
                " if ballot > _past(state, floor) else (state, False)",
            ),
        ),
        "explorer",
        "an accept is taken although a higher ballot was promised",
        limit=500,
        quick=True,
    ),
    Canary(
        "absent without a floor",
        PROPOSER,
        (
            Edit(
                "return forgotten(max(reply.state.floor for reply in replies))",
                "return ABSENT",
            ),
        ),
        "pytest tests/unit/register/test_forgetting.py",
        "INV-11: a register that was forgotten looks as if nothing had ever happened to it",
        limit=1,
    ),
    Canary(
        "promise forgotten with a tombstone",
        ACCEPTOR,
        (
            Edit(
                "ballot == state.accepted and max(state.promised, state.accepted) <= floor",
                "ballot == state.accepted <= floor",
            ),
        ),
        "pytest tests/unit/register/test_forgetting.py",
        "INV-11: a tombstone is forgotten though the acceptor promised a ballot above the floor",
        limit=1,
    ),
    Canary(
        "floor ignored",
        ACCEPTOR,
        (Edit("return floor if state.accepted == NONE else state.accepted", "return state.accepted"),),
        "explorer",
        "INV-11: an absent register takes accepts from before it was forgotten",
        limit=20_000,
    ),
    Canary(
        "majority is half",
        QUORUM,
        (
            Edit(
                "if (good & everyone).bit_count() < majority:",
                "if (good & everyone).bit_count() < majority - 1:",
            ),
        ),
        "explorer",
        "off by one: half of the acceptors, rounded down, count as a majority",
        limit=500,
        quick=True,
    ),
    Canary(
        "joint view asks one set",
        QUORUM,
        (
            Edit(
                "for everyone, majority in self._sets:  # noqa",
                "for everyone, majority in self._sets[:1]:  # noqa",
            ),
        ),
        "explorer",
        "while two layouts are joint, a majority of the old owners alone is enough",
        limit=5000,
    ),
    Canary(
        "retry with a new id",
        SHELL,
        (
            Edit(
                "apply(value, change, op, ballot, first_accept, born, own)",
                "apply(value, change, op if first_accept is None else own.begin(), ballot, first_accept, born, own)",
            ),
        ),
        "ambush counters",
        "each try of an operation gets its own id, so that none finds the result of another",
        limit=30,
        quick=True,
    ),
    Canary(
        "clock does not observe",
        SHELL,
        (Edit("self._ballots.observe(machine.highest)", "pass"),),
        "ambush clocks",
        "a proposer whose clock lags never learns of the higher ballots that it meets",
        limit=20,
        quick=True,
    ),
    Canary(
        "refused by an old copy",
        SHELL,
        (Edit(" or await self._vouched(key) != copied:", ":"),),
        "ambush unchanged",
        "INV-3: that a change writes nothing is told by a copy for which nobody has vouched",
        limit=10,
    ),
    Canary(
        "stale view",
        SHELL,
        (
            Edit(
                "view = topology.meta_view(partition)",
                "view = self.__dict__.setdefault('_views', {}).setdefault(partition, topology.meta_view(partition))",
            ),
        ),
        "ambush split",
        "INV-1: a view is pinned not for one round but for ever, and its owners are asked beyond a layout change",
        limit=20,
    ),
    Canary(
        "copy asked for too early",
        VOUCHING,
        (Edit("in begun.reads:", "in begun.reads + (self._next.reads if self._next else []):"),),
        "pytest tests/unit/engine/test_vouching.py",
        "INV-26: a read counts answers to questions that were sent before it began",
        limit=1,
    ),
    Canary(
        "who is not asked vouches",
        VOUCHING,
        (Edit("begun.passed.union(begun.nodes)", "frozenset(begun.nodes)"),),
        "pytest tests/unit/engine/test_vouching.py",
        "INV-26: an acceptor that is late for one round counts for the next, which does not ask it",
        limit=1,
    ),
    Canary(
        "copy of what is being changed",
        ACCEPTORS,
        (Edit("if request.marked and place not in self._queued else 0", "if request.marked else 0"),),
        "ambush copies",
        "INV-26: what is read while a change is on its way to the disk counts as read after it",
        limit=100,
        quick=True,
    ),
    Canary(
        "copy outlives its layout",
        ACCEPTORS,
        (Edit("self.changed.forget()  # who knows", "pass  # who knows"),),
        "pytest tests/unit/node/test_changed.py",
        "INV-26: acceptors that are fenced off go on vouching for what they hold",
        limit=1,
    ),
    Canary(
        "another life's marks",
        CHANGED,
        (Edit("(life % (1 << LIFE_BITS)) << COUNT_BITS | 1", "1"),),
        "ambush lives",
        "INV-26: a node that was started again counts its changes from where it once began",
        limit=5,
    ),
    Canary(
        "copy from another life",
        COPIES,
        (Edit("if mark >> COUNT_BITS != heard >> COUNT_BITS:", "if False:"),),
        "pytest tests/unit/register/test_copies.py",
        "INV-26: what was read before a node was started again is kept as if it had been read afterwards",
        limit=1,
    ),
    Canary(
        "void copy",
        COPIES,
        (Edit("if self._lost.get(node, 0) > copy.losses:", "if node not in self._heard:"),),
        "pytest tests/unit/register/test_copies.py",
        "INV-26: a copy counts again once the acceptor that was lost track of is followed anew",
        limit=1,
    ),
    Canary(
        "late answer about copies",
        COPIES,
        (Edit(" or since > heard or ", " or "),),
        "pytest tests/unit/register/test_copies.py",
        "INV-26: an answer counts though it leaves a gap behind the last one",
        limit=1,
    ),
    Canary(
        "change that is not on the board",
        CHANGED,
        (Edit("self._post(key)", "pass"),),
        "ambush posted",
        "INV-29: a board does not show that a register was changed",
    ),
    Canary(
        "change that is not on the board of its bucket",
        "objstore.register.board",
        (Edit(" = board[slot_of_space(key)] = mark", " = mark"),),
        "pytest tests/unit/engine/test_still.py",
        "INV-32: a list does not show what was written through another gateway",
        limit=1,
    ),
    Canary(
        "absent at one",
        "objstore.engine.vouching",
        (Edit("len(owners) // 2 + 1", "1"),),
        "ambush still",
        "INV-34: a key is absent because one owner has missed it",
    ),
    Canary(
        "names of this life only",
        "objstore.node.names",
        (Edit("for name in found:", "for name in found[:0]:"),),
        "ambush still",
        "INV-34: a node that was started again lacks all that it had",
    ),
    Canary(
        "hints for gateways",
        CHANGED,
        (Edit(" if mark >= self._forgot else None", ""),),
        "pytest tests/unit/node/test_changed.py",
        "INV-26: who knew a register before a fence or a drop is told that it has not changed",
        limit=1,
    ),
    Canary(
        "absent at former owners",
        "objstore.register.board",
        (Edit("0 < board[_FENCE] <= tag + 1", "board[_FENCE]"),),
        "pytest tests/unit/node/test_names.py",
        "INV-34: a gateway with an old map misses what was written to new owners",
        limit=1,
    ),
    Canary(
        "poll without agreement",
        "objstore.engine.still",
        (Edit(" and all([wholes.get((node, partition)) == whole for node in nodes])", ""),),
        "ambush still",
        "INV-32: a replica that has missed a write speaks for a majority",
    ),
    Canary(
        "one who has changed since",
        "objstore.engine.shared_reads",
        (Edit(" and self._still.holds_for(alike, target.key)", ""),),
        "pytest tests/unit/engine/test_still.py",
        "INV-32: a read shows what one acceptor alone has accepted",
        limit=1,
    ),
    Canary(
        "known page of other digests",
        "objstore.engine.pages",
        (Edit(" if page.whole == wholes.get(partition)", ""),),
        "ambush still",
        "INV-32: a page that was read before a write is shown after the next poll",
    ),
    Canary(
        "list of other digests",
        "objstore.engine.listed",
        (Edit(" and kept.contents == poll.contents", ""),),
        "ambush still",
        "INV-32: a list that was kept before a write is sent after the next poll",
    ),
    Canary(
        "folders of other digests",
        "objstore.engine.folders",
        (Edit("elif known.rows.whole != poll.contents:", "elif False:"),),
        "ambush still",
        "INV-32: rows that were read ahead before a write are listed after the next poll",
    ),
    Canary(
        "board of another life",
        "objstore.register.board",
        (Edit(" <= mark <= board[_NOW]", " <= mark"),),
        "pytest tests/unit/engine/test_vouching.py",
        "INV-29: the empty board of a node that was started again vouches for what was read before",
        limit=1,
    ),
    Canary(
        "reservation without its names",
        RESERVING,
        (Edit("names.add(key)\n            if is_end", "pass\n            if is_end"),),
        "ambush firsts",
        "INV-27: who reserves a partition does not ask which registers are there",
    ),
    Canary(
        "reservation forgotten",
        ACCEPTORS,
        (Edit("self._absent.recall(found.partition)", "pass"),),
        "pytest tests/unit/node/test_reserve.py",
        "INV-27: a node forgets at its next start what was reserved",
    ),
    Canary(
        "reservation left behind",
        "objstore.repair.transition",
        (Edit("if reserved != _ZERO:", "if not reserved:"),),
        "pytest tests/unit/repair/test_transition.py",
        "INV-27: new owners do not hear of what was reserved at the old ones",
    ),
    Canary(
        "results from the future",
        CHANGE,
        (Edit("if register.ops and register.ops[-1].ballot_time >= time:", "if False:"),),
        "pytest tests/unit/register/test_short_write.py",
        "INV-27: a ballot may be below the time of what the first value remembers",
    ),
    Canary(
        "room for another ballot",
        WRITTEN,
        (Edit("following = ballot.following", "following = Ballot(ballot.time + 1, ballot.proposer)"),),
        "explorer",
        "INV-28: the next value is written under a ballot that others may have come before",
        limit=20_000,
    ),
    Canary(
        "next value written twice",
        WRITTEN,
        (Edit("taken = self._last.pop(target.key, None)", "taken = self._last.get(target.key)"),),
        "explorer",
        "INV-28: who failed to write the next value writes another one under the same ballot",
        limit=20_000,
    ),
    Canary(
        "next value under a later layout",
        WRITTEN,
        (Edit(" if taken.tag == target.tag else None", ""),),
        "pytest tests/unit/repair/test_tombstones_moving.py",
        "INV-28: a new owner, who has no floor, takes the next value of a register that was deleted and forgotten",
    ),
    Canary(
        "next value without the data",
        WRITTEN,
        (Edit("Value(taken.listing, taken.state, data)", 'Value(taken.listing, taken.state, b"")'),),
        "explorer",
        "INV-28: a change that keeps the inline data is written in one round without them",
        limit=20_000,
    ),
    Canary(
        "tombstone older than its memory",
        "objstore.register.forgetting",
        (Edit("max(Ballot.unpack(ballot).time, floor_needed(register))", "Ballot.unpack(ballot).time"),),
        "pytest tests/unit/register/test_forgetting.py",
        "INV-28: a tombstone is forgotten up to its own ballot, though it remembers younger operations",
    ),
)
