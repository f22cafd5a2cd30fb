"""`objstore chaos`: do harm to a process of a cluster of `objstore up`, bring it back, add a node or retire one.

Only the supervisor of such a cluster carries it out, so no other cluster can be touched by mistake.
"""

from __future__ import annotations

import argparse
import sys

from objstore.cli.env import add_data_flag
from objstore.cli.main import EXIT_REFUSED
from objstore.cluster.port import MAP_KEY
from objstore.config.kinds import parse_size
from objstore.local import commands
from objstore.local.folder import State, locate
from objstore.local.members import ADD, ALL_ACTIONS, RETIRE
from objstore.model.cluster import decode_map
from objstore.model.errors import InvalidRequest, Unavailable
from objstore.rpc.blocking import BlockingClient
from objstore.wire.messages import CoEntries, CoGet

_TIMEOUT_S = 45.0
_MEANING = {
    "kill": "SIGKILL: it is gone at once",
    "stop": "SIGTERM: it ends in order",
    "pause": "SIGSTOP: it hangs, its connections stay",
    "resume": "SIGCONT: it goes on after a pause",
    "start": "start it again with the data it had; empty after a wipe",
    "restart": "stop, then start",
    "wipe": "kill it and erase its data, as if its disk had died",
    "add": "start one more node, empty; give it a share with: objstore node add",
    "retire": "end a node that is no member (any more) and do not start it again; before: objstore node remove",
}


def configure(parser: argparse.ArgumentParser) -> None:
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = "actions:\n" + "\n".join(f"  {action:<8} {_MEANING[action]}" for action in ALL_ACTIONS)
    parser.add_argument("action", choices=ALL_ACTIONS, metavar="action", help="one of those below")
    parser.add_argument(
        "names", nargs="+", metavar="NAME", help="n1, n2, ... ; g1 gateway, r1 repairer, c1 coordinator"
    )
    parser.add_argument(
        "--zone", default="", metavar="Z", help="of a node to add (default: a zone of its own, or in turn)"
    )
    parser.add_argument("--capacity", default="", metavar="SIZE", help="of a node to add (default: as the others)")
    add_data_flag(parser)


def run(arguments: argparse.Namespace) -> int:
    folder = locate(arguments.data)
    if not folder.running().members:
        print(f"error: {folder.path} is still starting; try again in a moment", file=sys.stderr)
        return EXIT_REFUSED
    if arguments.action != ADD:
        if arguments.zone or arguments.capacity:
            raise InvalidRequest(f"--zone and --capacity are for {ADD}, not for {arguments.action}")
        _check_names(folder.running(), arguments.names)
    if arguments.capacity:
        _check_size(arguments.capacity)
    if arguments.action == RETIRE:
        _refuse_members(folder.running(), arguments.names)
    for name in arguments.names:
        command = commands.Command(arguments.action, name, arguments.zone, arguments.capacity)
        print(commands.send(folder, command, timeout_s=_TIMEOUT_S))
    if arguments.action == ADD:
        shares = _shares(folder.running())
        if spares := [name for name in arguments.names if name not in shares]:
            print(f"no share yet; give one: objstore node add {' '.join(spares)}", file=sys.stderr)
    if arguments.action in ("kill", "stop", "wipe", "pause"):
        back = "resume" if arguments.action == "pause" else "start"
        label = "back, empty" if arguments.action == "wipe" else "undo"
        names = " ".join(arguments.names)
        print(f"watch it: objstore watch    {label}: objstore chaos {back} {names}", file=sys.stderr)
    return 0


def _check_size(text: str) -> None:
    try:
        parse_size(text)
    except ValueError:
        raise InvalidRequest(f"--capacity {text!r}: give bytes, or a size like 500GiB or 2TB") from None


def _refuse_members(state: State, names: list[str]) -> None:
    """A node that is ended for good while others count on it is a loss, and nobody who retires one means that."""
    shares = _shares(state)
    for name in names:
        if name in shares:
            what = "has a share of the data" if shares[name] else "is still a member"
            steps = [f"objstore node drain {name}"] if shares[name] else []
            steps.append(f"objstore node remove {name}")
            raise InvalidRequest(
                f"{name} {what}, so it was not ended. First: {', then: '.join(steps)} (it shows the plan, and how to "
                f"apply it). To see what its loss does: objstore chaos kill {name}"
            )


def _shares(state: State) -> dict[str, bool]:
    """The members by name, and whether they have a share of the data."""
    with BlockingClient(state.coordinator, state.cluster_secret.encode(), "") as client:
        try:
            found, _ = client.call(CoGet(MAP_KEY))
        except Unavailable as error:
            raise Unavailable(
                f"the coordinator cannot be asked who has a share: {error}; see: objstore status"
            ) from error
    if not isinstance(found, CoEntries) or not found.values:
        return {}
    cluster_map = decode_map(found.values[0])
    placed = {node.name for node in cluster_map.nodes if node.id in cluster_map.newest.layout.nodes}
    return {node.name: node.name in placed for node in cluster_map.nodes}


def _check_names(state: State, names: list[str]) -> None:
    """All or none: a misspelt second name must not leave the first one killed."""
    known = [member.name for member in state.members]
    for name in names:
        if name not in known:
            raise InvalidRequest(f"there is no {name!r} in this cluster; there are {', '.join(known)}")
