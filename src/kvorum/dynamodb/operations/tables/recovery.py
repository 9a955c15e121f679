"""Point-in-time recovery, which ``kvorum backup --continuous`` provides for all tables.

A cluster reports recovery as enabled only while such a backup runs, and refuses to enable it
otherwise. A table's own setting does not affect the backup. It can still turn the status to
disabled, because Terraform waits until it reads back what it has set. The emulator has no backup,
and reports the setting alone.
"""

from math import ceil
from typing import Any, Final

import msgspec

from kvorum.base.durations import RESTORE_PRECISION
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.tables.control_plane import change, checked_name
from kvorum.dynamodb.operations.tables.unsupported import existing_table, no_table
from kvorum.features.backup.last_restorable import LastRestorable
from kvorum.features.backup.reader import BackupReader
from kvorum.wire.messages import RestorablePeriod

RECOVERY_DAYS: Final = 35  # The default point-in-time recovery period.
DAY_SECONDS: Final = 86_400
UNAVAILABLE: Final = "ContinuousBackupsUnavailableException"


def describe_continuous_backups(call: ApiCall) -> Steps[bytes]:
    """DescribeContinuousBackups: report whether a backup runs, and which times it can restore."""
    request = decode(request_types.NamedTable, call.body)
    return _described(
        call, (yield from existing_table(call, request.table_name, "TableNotFoundException"))
    )


def update_continuous_backups(call: ApiCall) -> Steps[bytes]:
    """UpdateContinuousBackups: store the setting, if the cluster gives what it asks for."""
    request = decode(request_types.UpdateContinuousBackups, call.body)
    wanted = request.point_in_time_recovery_specification
    name = checked_name(request.table_name)

    def changed(record: TableRecord) -> TableRecord:
        days = 0
        if wanted.point_in_time_recovery_enabled:
            _check_backup(call, wanted.recovery_period_in_days or 0)
            days = wanted.recovery_period_in_days or RECOVERY_DAYS
        return msgspec.structs.replace(record, recovery_days=days, recovery_declined=not days)

    try:
        return _described(call, (yield from change(call, name, changed)))
    except Failure as failure:
        raise no_table(name) if failure.name == RESOURCE_NOT_FOUND else failure from None


def _backup_of(call: ApiCall) -> LastRestorable:
    return call.node.feature(BackupReader).restorable


def _check_backup(call: ApiCall, days: int) -> None:
    """Raise ``Failure`` unless a continuous backup runs, and keeps its data for ``days``."""
    if call.api.runtime.is_emulator:
        return
    backup = _backup_of(call)
    if backup.current_period is None:
        raise Failure(
            UNAVAILABLE,
            "Point-in-time recovery cannot be enabled, because no continuous backup of this cluster"
            " is running. Start one with kvorum backup LOCATION --continuous, and try again",
        )
    if 0 < backup.keep_seconds < days * DAY_SECONDS:
        raise Failure(
            UNAVAILABLE,
            f"The continuous backup of this cluster keeps its data for less than {days} days."
            f" Restart it with --keep {days}d, or lower or omit RecoveryPeriodInDays",
        )


def _described(call: ApiCall, record: TableRecord) -> bytes:
    """Build a table's ContinuousBackupsDescription."""
    backup = _backup_of(call)
    period, days = backup.current_period, record.recovery_days
    is_pretended = days > 0 and call.api.runtime.is_emulator
    recovery: dict[str, Any] = {"PointInTimeRecoveryStatus": "DISABLED"}
    if is_pretended or (period is not None and not record.recovery_declined):
        recovery["PointInTimeRecoveryStatus"] = "ENABLED"
        if period is not None:
            recovery |= _restorable_times(period, record)
            if backup.keep_seconds and not is_pretended:
                days = min(days, backup.keep_seconds // DAY_SECONDS)
        if days:
            recovery["RecoveryPeriodInDays"] = days
    # AWS reports continuous backups as enabled for every table.
    description = {"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": recovery}
    return encode({"ContinuousBackupsDescription": description})


def _restorable_times(period: RestorablePeriod, record: TableRecord) -> dict[str, int]:
    earliest = max(period.earliest, ceil(record.created) + RESTORE_PRECISION.us // 1_000_000)
    if earliest > period.latest:
        return {}
    return {"EarliestRestorableDateTime": earliest, "LatestRestorableDateTime": period.latest}
