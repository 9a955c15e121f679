"""A cluster accepts and reports point-in-time recovery only while a continuous backup runs."""

from typing import Any

import pytest

from kvorum.features.backup.last_restorable import RUNNING_SECONDS
from kvorum.wire.messages import RestorablePeriod
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery
from tests.support.fakes.dynamodb import DynamoNode, refused, table
from tests.support.fakes.emulator import EmulatorNode
from tests.support.mentions import assert_mentions

DISABLED = {"PointInTimeRecoveryStatus": "DISABLED"}
ENABLED = {"PointInTimeRecoveryStatus": "ENABLED"}
UNAVAILABLE = "ContinuousBackupsUnavailableException"


class Recovery:
    """The recovery setting of a new table."""

    def __init__(self, node: DynamoNode) -> None:
        self.node, self.client = node, node.boto3()
        created = self.client.create_table(**table("tab", "id"))["TableDescription"]
        self.created = int(created["CreationDateTime"].timestamp())

    def report_backup(self, earliest: int = 0, latest: int = 0, keep_days: int = 0) -> None:
        period = RestorablePeriod(earliest, latest)
        query = HashesQuery(1, [], restorable=period, keep_seconds=keep_days * 86_400)
        self.node.one.answer_to(query, HashesAnswer)

    def update(self, enabled: bool = True, **days: int) -> Any:
        wanted = {"PointInTimeRecoveryEnabled": enabled} | days
        response = self.client.update_continuous_backups(
            TableName="tab", PointInTimeRecoverySpecification=wanted
        )
        described = response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]
        assert described == self.described()
        return described

    def described(self) -> Any:
        response = self.client.describe_continuous_backups(TableName="tab")
        return response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]


@pytest.fixture
def recovery() -> Recovery:
    return Recovery(DynamoNode())


def test_enabling_recovery_without_a_backup_is_refused(recovery: Recovery) -> None:
    assert_mentions(refused(recovery.update), UNAVAILABLE, "--continuous")
    assert recovery.described() == DISABLED
    assert recovery.update(False) == DISABLED


@pytest.mark.parametrize("is_emulator", [False, True])
def test_setting_is_read_back_with_a_backup_and_in_the_emulator(is_emulator: bool) -> None:
    recovery = Recovery(EmulatorNode() if is_emulator else DynamoNode())
    if not is_emulator:
        recovery.report_backup()
    assert recovery.update() == ENABLED | {"RecoveryPeriodInDays": 35}
    assert recovery.update(RecoveryPeriodInDays=7) == ENABLED | {"RecoveryPeriodInDays": 7}
    assert recovery.update(False) == DISABLED


def test_stored_setting_is_reported_only_while_the_backup_runs(recovery: Recovery) -> None:
    recovery.report_backup()
    enabled = recovery.update()
    recovery.node.pass_time(RUNNING_SECONDS * 1_000_000)
    recovery.node.run_in_background(3)
    assert recovery.described() == DISABLED
    assert UNAVAILABLE in refused(recovery.update)
    recovery.client.put_item(TableName="tab", Item={"id": {"S": "a"}})
    recovery.report_backup()
    assert recovery.described() == enabled


def test_recovery_period_is_at_most_what_the_backup_keeps(recovery: Recovery) -> None:
    recovery.report_backup(keep_days=7)
    assert_mentions(refused(recovery.update, RecoveryPeriodInDays=8), UNAVAILABLE, "--keep 8d")
    assert recovery.update(RecoveryPeriodInDays=7)["RecoveryPeriodInDays"] == 7
    assert recovery.update()["RecoveryPeriodInDays"] == 7


def test_restorable_times_are_those_that_the_backup_service_reported(recovery: Recovery) -> None:
    now = recovery.created
    recovery.report_backup(now - 90, now - 10)
    assert recovery.described() == ENABLED
    recovery.report_backup(now - 90, now + 30)
    times = recovery.described()
    assert now < times["EarliestRestorableDateTime"].timestamp() <= now + 3
    assert times["LatestRestorableDateTime"].timestamp() == now + 30
    assert recovery.update(False) == DISABLED
