"""Throughput settings of tables and indexes, which are stored and reported but not enforced."""

from typing import Any, Final, TypeVar

import msgspec

from kvorum.base.durations import DAY_SECONDS
from kvorum.dynamodb.operations.errors import invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.request_types import (
    OnDemandThroughput,
    ProvisionedThroughput,
    WarmThroughput,
)
from kvorum.dynamodb.operations.store.catalog import IndexRecord, TableRecord

ON_DEMAND: Final = "PAY_PER_REQUEST"
# The initial warm throughput of an on-demand table.
DEFAULT_WARM_THROUGHPUT: Final = {"ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4000}
UNLIMITED: Final = -1  # Requesting this value removes an on-demand limit.
UNITS_MAX: Final = 1_000_000_000_000
Record = TypeVar("Record", TableRecord, IndexRecord)


def check_bounds(requested: ProvisionedThroughput, index: str = "") -> None:
    """Raise ``Failure`` if the throughput requested for a table or index exceeds AWS's maximum."""
    for name, units in (
        ("ReadCapacityUnits", requested.read_capacity_units),
        ("WriteCapacityUnits", requested.write_capacity_units),
    ):
        if units > UNITS_MAX:
            end = f" for index {index}" if index else ""
            raise invalid(f"Given value {units} for {name} is out of bounds{end}")


def with_provisioned_throughput(
    record: Record, requested: ProvisionedThroughput, now: float
) -> Record:
    """Return a table or index with new provisioned throughput.

    Raises ``Failure`` if the requested throughput equals the current throughput.
    """
    read, write = requested.read_capacity_units, requested.write_capacity_units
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
    """Return how often the throughput of a table or index has been decreased today."""
    return record.decreases if record.lowered // DAY_SECONDS == now // DAY_SECONDS else 0


def described_units(record: TableRecord | IndexRecord, now: float) -> dict[str, float]:
    """Return the ProvisionedThroughput of a table or index."""
    description: dict[str, float] = {
        "NumberOfDecreasesToday": _decreases(record, now),
        "ReadCapacityUnits": record.read_units,
        "WriteCapacityUnits": record.write_units,
    }
    if record.raised:
        description["LastIncreaseDateTime"] = record.raised
    if record.lowered:
        description["LastDecreaseDateTime"] = record.lowered
    return description


def updated_warm_throughput(
    record: Record, requested: WarmThroughput | None, is_new: bool = False
) -> dict[str, int]:
    """Return the new warm throughput of a table or index.

    Raises ``Failure`` if the request would decrease the warm throughput. ``is_new`` is true for a
    table that is being created.
    """
    if requested is None:
        return record.warm
    values = (requested.read_units_per_second, requested.write_units_per_second)
    wanted = {
        name: units
        for name, units in zip(DEFAULT_WARM_THROUGHPUT, values, strict=True)
        if units is not None
    }
    present = described_warm_throughput(record)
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


def described_warm_throughput(
    record: TableRecord | IndexRecord, status: str = "ACTIVE"
) -> dict[str, Any]:
    """Return the WarmThroughput of a table or index."""
    units = DEFAULT_WARM_THROUGHPUT
    if record.read_units:
        units = dict(
            zip(DEFAULT_WARM_THROUGHPUT, (record.read_units, record.write_units), strict=True)
        )
    return {**units, **record.warm, "Status": status}


def updated_on_demand_limits(
    current: dict[str, int],
    requested: OnDemandThroughput | None,
    billing: str,
    is_new: bool = False,
) -> dict[str, int]:
    """Return the on-demand limits after applying a request. Raises ``Failure`` if it is invalid."""
    if billing != ON_DEMAND:
        current = {}
    if requested is None:
        return current
    values = {
        "MaxReadRequestUnits": requested.max_read_request_units,
        "MaxWriteRequestUnits": requested.max_write_request_units,
    }
    wanted = {name: units for name, units in values.items() if units is not None}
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
    return {name: units for name, units in (current | wanted).items() if units != UNLIMITED}
