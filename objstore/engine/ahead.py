"""Reading ahead for whoever walks through a bucket: nodes read the next pages while this one is sent and parsed.

Nobody waits for it, and no majority is asked. What comes is only `Known`, under the digest that its replica told with
it, and a list shows it as it does all that is known: when a majority vouches for that digest (INV-4).
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from objstore.engine.known import Known, Sequel
from objstore.engine.pages import Range
from objstore.engine.peers import Peers
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.register.quorum import members
from objstore.wire.messages import PageAsk, RegPaged, RegPages, Reply


def read_ahead(peers: Peers, known: Known, what: Range, starts: Mapping[int, bytes]) -> None:
    """A page of each of these partitions was just read from there."""

    def told(sequel: Sequel, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        if isinstance(reply, RegPaged):
            known.add_sequel(sequel, reply.pages[0])

    slow = peers.probes.behind()
    for partition, start in starts.items():
        sequel = known.sequel(
            what.bucket, what.space, partition, start, what.end, what.limit_of(partition), what.rollup
        )
        if sequel is None:
            continue
        view = peers.topology.meta_view(partition)
        if up := [node for node in members(view.sets) if peers.is_up(node) and node not in slow]:
            ask = PageAsk(partition, view.tag, sequel.start, True, True, sequel.limit, sequel.since)
            request = RegPages(what.bucket, what.space, sequel.end, sequel.limit, [ask], *what.rollup)
            peers.send(up[partition % len(up)], request, b"", partial(told, sequel))
