"""Reads and writes plans as TOML files, which can be edited and replayed.

Fields with default values are omitted, and each fault and operation takes one line.
"""

import tomllib
from dataclasses import MISSING, fields
from typing import Any, Final

import msgspec

from kvorum.base.config import NodeConfig, check_config
from kvorum.base.durations import PERCENT_MAX, PERCENT_MIN, SCALABLE
from kvorum.base.fault_points import POINTS
from kvorum.base.thresholds import CONSTANTS
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.topology import MEMBER_NAME, ZONE_NAME
from kvorum.model.quorum import Durability
from kvorum.simulator.checks.backup.restore_points import TABLES
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.node_faults import FAULTS
from kvorum.simulator.plans import generate_continuous, generate_dynamodb
from kvorum.simulator.plans.generate import KINDS
from kvorum.simulator.plans.generate_durations import rules_broken_by
from kvorum.simulator.plans.plan import (
    LISTING_KINDS,
    SPECIALIZED_KINDS,
    Distance,
    Plan,
    PlannedFault,
    PlannedWork,
    TablePlan,
)
from kvorum.simulator.workloads import transfers

DROP: Final = "drop"

POSITIVE_FIELDS: Final = (
    "delay", "disk_delay", "keys", "partitions", "client_timeout", "freeze_bytes", "limit_bytes",
)  # fmt: skip
NON_NEGATIVE_FIELDS: Final = (
    "seed", "jitter", "clients", "value_bytes", "duration", "timer_slack", "gather",
    "message_cost", "unit_cost", "users", "disk_bytes",
)  # fmt: skip


class PlanInvalid(SettingsInvalid):
    """The text is not a plan, or the plan cannot be run."""


# Functions that write plan files.


def write_plan(plan: Plan, comments: list[str]) -> str:
    """Return a plan as TOML, with ``comments`` at the top."""
    lines = [f"# {comment}" for comment in comments]
    for name, value in _differing(plan):
        if isinstance(value, tuple) and value and not isinstance(value[0], int | str):
            lines.append(f"{name} = [")
            lines += [f"  {_inline(entry)}," for entry in value]
            lines.append("]")
        else:
            lines.append(f"{name} = {_scalar(value)}")
    return "\n".join(lines) + "\n"


def _differing(instance: Any) -> list[tuple[str, Any]]:
    """Return the fields of a plan, an entry or the settings that differ from their defaults."""
    if isinstance(instance, NodeConfig):
        defaults = msgspec.structs.asdict(NodeConfig())
        return [
            setting
            for setting in msgspec.structs.asdict(instance).items()
            if setting[1] != defaults[setting[0]]
        ]
    changed = []
    for field in fields(instance):
        default = field.default
        if field.default_factory is not MISSING:
            default = field.default_factory()
        value = getattr(instance, field.name)
        if value != default:
            changed.append((field.name, value))
    return changed


def _scalar(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, Durability):
        return f'"{value.name.lower()}"'
    if isinstance(value, int):
        return f"{value}"
    if isinstance(value, str):
        assert value.isprintable(), value
        assert not {'"', "\\"} & set(value), value
        return f'"{value}"'
    if isinstance(value, NodeConfig):
        return _inline(value)
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {_scalar(one)}" for name, one in value.items()) + "}"
    assert isinstance(value, tuple), value
    return "[" + ", ".join(map(_scalar, value)) + "]"


def _inline(instance: Any) -> str:
    return (
        "{" + ", ".join(f"{name} = {_scalar(value)}" for name, value in _differing(instance)) + "}"
    )


# Functions that read plan files.


def read_plan(text: str) -> Plan:
    """Parse and validate the text of a plan file. Raises ``PlanInvalid`` if it is not valid."""
    try:
        document = tomllib.loads(text)
        _check_names(document, Plan)
        for table in document.get("tables", ()):
            _check_names(table, TablePlan)
            table["durability"] = Durability[str(table["durability"]).upper()]
        for entry in document.get("distances", ()):
            _check_names(entry, Distance)
        for entry in document.get("faults", ()):
            _check_names(entry, PlannedFault)
        for entry in document.get("work", ()):
            _check_names(entry, PlannedWork)
        plan = msgspec.convert(document, Plan)
        check_config(plan.config)
    except KeyError as error:
        raise PlanInvalid(f"missing key or unknown value: {error}") from error
    except (tomllib.TOMLDecodeError, msgspec.ValidationError, SettingsInvalid) as error:
        raise PlanInvalid(str(error)) from error
    _check(plan)
    _check_durations(plan.durations)
    _check_avoided(plan.avoided)
    return plan


def _check_names(document: dict[str, Any], kind: type[Any]) -> None:
    known = [field.name for field in fields(kind)]
    for name in document:
        if name not in known:
            raise PlanInvalid(f"unknown key {name!r}; the valid keys are {', '.join(known)}")


def _check(plan: Plan) -> None:
    """Raise ``PlanInvalid`` for values that have the right type but cannot be simulated."""
    names = [table.name for table in plan.tables]
    if not names or names[0] != "default" or len(dict.fromkeys(names)) < len(names):
        raise PlanInvalid("the first table must be named default, and table names must be unique")
    if not 1 <= plan.n <= plan.members <= 26:
        raise PlanInvalid("n must be between 1 and the number of members, which must be at most 26")
    for table in plan.tables:
        if not (1 <= table.r <= plan.n and 1 <= table.w <= plan.n):
            raise PlanInvalid(f"r and w of {table.name} must be between 1 and n")
    if plan.work and plan.clients < 1:
        raise PlanInvalid("clients must be at least 1, because the plan has operations")
    for name in POSITIVE_FIELDS:
        if getattr(plan, name) < 1:
            raise PlanInvalid(f"{name} must be above 0")
    for name in NON_NEGATIVE_FIELDS:
        if getattr(plan, name) < 0:
            raise PlanInvalid(f"{name} must not be below 0")
    if not all(ZONE_NAME.fullmatch(zone) for zone in plan.zones):
        raise PlanInvalid(f"one of the zone names is invalid: {', '.join(plan.zones)}")
    if not all(MEMBER_NAME.fullmatch(region) for region in plan.regions if region):
        raise PlanInvalid(f"one of the region names is invalid: {', '.join(plan.regions)}")
    for distance in plan.distances:
        if not {distance.zone, distance.other} <= {*plan.zones, *plan.regions}:
            raise PlanInvalid(
                f"a distance names {distance.zone} and {distance.other}, but not both are "
                "zones or regions of the plan"
            )
        if distance.delay < 0:
            raise PlanInvalid("the delay of a distance must not be below 0")
    if not all(1 <= server <= len(plan.servers) for server in plan.servers):
        raise PlanInvalid("the numbers in servers must be between 1 and the length of that list")
    if plan.servers and plan.regions:
        raise PlanInvalid("servers cannot be combined with regions")
    if not set(plan.followed) <= set(names):
        raise PlanInvalid("followed must name tables of the plan")
    kinds = (*KINDS, *LISTING_KINDS, *SPECIALIZED_KINDS, DROP)
    if plan.backup_service_starts:
        kinds, names = generate_continuous.KINDS, list(TABLES)
    if plan.dynamodb:
        kinds, names = generate_dynamodb.KINDS, list(generate_dynamodb.TABLE_NAMES)
    if plan.transfers:
        kinds, names = transfers.KINDS, [transfers.ACCOUNTS]
    for work in plan.work:
        if work.kind not in kinds or work.table not in names:
            raise PlanInvalid(f"unknown operation kind or table: {work.kind} in {work.table}")
    for fault in plan.faults:
        if fault.kind not in FAULTS:
            raise PlanInvalid(
                f"unknown fault kind {fault.kind}; the valid kinds are {', '.join(FAULTS)}"
            )
        if min(fault.at, fault.duration) < 0:
            raise PlanInvalid(f"at and duration of {fault.kind} must not be below 0")
    for name, value in plan.thresholds.items():
        if name not in CONSTANTS:
            raise PlanInvalid(
                f"unknown threshold {name}; the valid ones are {', '.join(CONSTANTS)}"
            )
        if value < (least := min((1, *CONSTANTS[name].small_values))):
            raise PlanInvalid(f"the threshold {name} must not be below {least}")
    for point in plan.points:
        if point not in POINTS:
            raise PlanInvalid(f"unknown fault point {point}")


def _check_avoided(labels: tuple[str, ...]) -> None:
    for label in labels:
        if label not in [one.label for one in Exemption]:
            raise PlanInvalid(f"unknown exemption {label}")


def _check_durations(percents: dict[str, int]) -> None:
    for name, percent in percents.items():
        if name not in SCALABLE:
            raise PlanInvalid(f"unknown duration {name}; the valid ones are {', '.join(SCALABLE)}")
        if not PERCENT_MIN <= percent <= PERCENT_MAX:
            raise PlanInvalid(
                f"the duration {name} must be between {PERCENT_MIN} and {PERCENT_MAX} percent"
            )
    if reasons := rules_broken_by(percents):
        raise PlanInvalid(f"with the durations {', '.join(percents)}, {reasons[0]}")
