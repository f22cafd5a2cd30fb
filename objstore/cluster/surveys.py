"""The repairers' view of the data, as it holds now that its writer may be gone; and orders to them."""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from objstore.cluster.known import leases_of
from objstore.cluster.port import REPAIR_CONTROL_KEY, REPAIR_LEADER_KEY, REPAIRERS, SURVEY_KEY, Coordinator
from objstore.model.cluster import GatewayLease
from objstore.model.errors import Unavailable
from objstore.model.survey import (
    RepairControl,
    Survey,
    as_led,
    decode_control,
    decode_survey,
    encode_control,
    leader_of,
)

log = logging.getLogger(__name__)


async def read_survey(coordinator: Coordinator) -> Survey | None:
    """None while nobody has looked at the data, or if what is kept is of another version."""
    entry = await coordinator.get(SURVEY_KEY)
    if entry is None:
        return None
    try:
        survey = decode_survey(entry.value)
    except msgspec.DecodeError as error:
        log.error("the survey cannot be read: %s", error)
        return None
    return as_led(survey, await _elected(coordinator), await _repairers(coordinator))


async def need_survey(coordinator: Coordinator) -> Survey:
    """As `read_survey`. Unavailable if there is none."""
    survey = await read_survey(coordinator)
    if survey is None:
        raise Unavailable("no repairer has looked at the data yet; is one running? see: objstore status")
    return survey


async def give_order(coordinator: Coordinator, change: Callable[[RepairControl], RepairControl]) -> RepairControl:
    """Change what is ordered, however many do so at once."""
    while True:
        entry = await coordinator.get(REPAIR_CONTROL_KEY)
        try:
            before = decode_control(entry.value) if entry is not None else RepairControl()
        except msgspec.DecodeError:
            before = RepairControl()  # of another version, or damaged: every repairer ignores it
        after = change(msgspec.structs.replace(before, orders=before.orders + 1))
        expected = entry.revision if entry is not None else 0
        if await coordinator.put(REPAIR_CONTROL_KEY, encode_control(after), expected=expected) is not None:
            return after


async def read_leader(coordinator: Coordinator) -> str:
    """The name of the repairer that leads and lives; "" if there is none."""
    found = leader_of(await _elected(coordinator), await _repairers(coordinator))
    return found.name if found is not None else ""


async def _elected(coordinator: Coordinator) -> str:
    leader = await coordinator.get(REPAIR_LEADER_KEY)
    return leader.value.decode(errors="replace") if leader is not None else ""


async def _repairers(coordinator: Coordinator) -> list[GatewayLease]:
    entries, _ = await coordinator.range(REPAIRERS)
    return leases_of(entries)
