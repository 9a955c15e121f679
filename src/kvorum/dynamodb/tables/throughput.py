"""Units a second that tables and indexes are given: kept and shown, without effect."""

from typing import Any, Final, TypeVar

import msgspec

from kvorum.dynamodb.errors import invalid, invalid_parameter
from kvorum.dynamodb.schema.request_types import (
    OnDemandThroughput,
    ProvisionedThroughput,
    WarmThroughput,
)
from kvorum.dynamodb.store.catalog import IndexRecord, TableRecord

ON_DEMAND: Final = "PAY_PER_REQUEST"
WARM: Final = {"ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4000}  # on demand, at first
UNLIMITED: Final = -1  # takes a limit away
UNITS_MAX: Final = 1_000_000_000_000
DAY: Final = 86_400  # seconds
Record = TypeVar("Record", TableRecord, IndexRecord)


def check_bounds(wish: ProvisionedThroughput, index: str = "") -> None:
    """Refuse more units than anybody gets, for a table or for one of its indexes."""
    for name, units in (
        ("ReadCapacityUnits", wish.read_capacity_units),
        ("WriteCapacityUnits", wish.write_capacity_units),
    ):
        if units > UNITS_MAX:
            end = f" for index {index}" if index else ""
            raise invalid(f"Given value {units} for {name} is out of bounds{end}")


def provisioned(record: Record, wish: ProvisionedThroughput, now: float) -> Record:
    """Return a table or index with other units. Raises ``Failure`` if they are those it has."""
    read, write = wish.read_capacity_units, wish.write_capacity_units
    if (read, write) == (record.read_units, record.write_units):
        kind = "table" if isinstance(record, TableRecord) else "index"
        name = kind if kind == "table" else f"index {record.name}"
        raise invalid(
            f"The provisioned throughput for the {name} will not change. The requested value equals"
            f" the current value. Current ReadCapacityUnits provisioned for the {kind}: {read}."
            f" Requested ReadCapacityUnits: {read}. Current WriteCapacityUnits provisioned for the"
            f" {kind}: {write}. Requested WriteCapacityUnits: {write}. Refer to the Amazon DynamoDB"
            " Developer Guide for current limits and how to request higher limits."
        )
    changes: dict[str, Any] = {"read_units": read, "write_units": write}
    if read > record.read_units or write > record.write_units:
        changes["raised"] = now
    if read < record.read_units or write < record.write_units:
        changes |= {"lowered": now, "decreases": _decreases(record, now) + 1}
    return msgspec.structs.replace(record, **changes)


def _decreases(record: TableRecord | IndexRecord, now: float) -> int:
    """Return how often a table or index was given less on this day."""
    return record.decreases if record.lowered // DAY == now // DAY else 0


def described_units(record: TableRecord | IndexRecord, now: float) -> dict[str, float]:
    """Return the ProvisionedThroughput of a table or index."""
    found: dict[str, float] = {
        "NumberOfDecreasesToday": _decreases(record, now),
        "ReadCapacityUnits": record.read_units,
        "WriteCapacityUnits": record.write_units,
    }
    if record.raised:
        found["LastIncreaseDateTime"] = record.raised
    if record.lowered:
        found["LastDecreaseDateTime"] = record.lowered
    return found


def warmed(record: Record, wish: WarmThroughput | None, is_new: bool = False) -> dict[str, int]:
    """Return the units a second that a table or index shall be ready for. Raises ``Failure``.

    ``is_new`` says that it is a table that does not exist yet.
    """
    if wish is None:
        return record.warm
    given = (wish.read_units_per_second, wish.write_units_per_second)
    wanted = {name: units for name, units in zip(WARM, given, strict=True) if units is not None}
    present = described_warmth(record)
    for name, units in wanted.items():
        if units >= present[name]:
            continue
        end = " is lower than current WarmThroughput, decreasing WarmThroughput is not supported"
        if is_new:
            initial = "initial throughput for OnDemand"
            if record.read_units:
                kind = name.removesuffix("UnitsPerSecond")
                initial = f"{kind}CapacityUnits of ProvisionedThroughput"
            end = f" for table is lower than {initial}"
        raise invalid_parameter(f"Requested {name} for WarmThroughput{end}")
    return record.warm | wanted


def described_warmth(record: TableRecord | IndexRecord, status: str = "ACTIVE") -> dict[str, Any]:
    """Return the WarmThroughput of a table or index."""
    units = WARM
    if record.read_units:
        units = dict(zip(WARM, (record.read_units, record.write_units), strict=True))
    return {**units, **record.warm, "Status": status}


def limited(
    held: dict[str, int], wish: OnDemandThroughput | None, billing: str, is_new: bool = False
) -> dict[str, int]:
    """Return the limits after a wish for others; ``held`` are those so far. Raises ``Failure``."""
    if billing != ON_DEMAND:
        held = {}
    if wish is None:
        return held
    given = {
        "MaxReadRequestUnits": wish.max_read_request_units,
        "MaxWriteRequestUnits": wish.max_write_request_units,
    }
    wanted = {name: units for name, units in given.items() if units is not None}
    for name in wanted:
        if billing != ON_DEMAND:
            table, end = ("table", ".") if is_new else ("the table", "")
            raise invalid_parameter(
                f"{name} for OnDemandThroughput cannot be specified when {table} BillingMode is"
                f" PROVISIONED{end}"
            )
    for name, units in wanted.items():
        if units < 1 and (is_new or units != UNLIMITED):
            raise invalid_parameter(
                f"Requested {name} for OnDemandThroughput for table is outside of valid range"
            )
    return {name: units for name, units in (held | wanted).items() if units != UNLIMITED}
