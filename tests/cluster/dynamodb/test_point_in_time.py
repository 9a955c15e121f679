"""Restores of a bank's accounts, which were backed up during transfers and crashes.

``KVORUM_TEST_RESTORES=100`` runs the full form, with more restores from a longer history.
"""

import json
import os
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.support.command_line import kvorum
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.cluster import KVORUM, ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

RESTORES = int(os.environ.get("KVORUM_TEST_RESTORES", "8"))
PHASES = 4
ACCOUNTS, OPENING_BALANCE, TELLERS = 12, 1000, 3
# A restore has every write that was acknowledged this long before the requested time.
PROMISED_SECONDS = 2
TIMEOUT_SECONDS = 120

pytestmark = pytest.mark.timeout(600 + 10 * RESTORES)


class Bank:
    """Accounts with an index on their balances. Each transfer also stores a receipt."""

    def __init__(self, api: Any) -> None:
        self.api = api
        # The times of the transfers, by the ids of their receipts.
        self.begun: dict[str, float] = {}
        self.acknowledged: dict[str, float] = {}
        indexes = [index("by-balance", "branch", "balance")]
        api.create_table(**table("bank", "id", "branch balance:N", GlobalSecondaryIndexes=indexes))
        opening = {"branch": {"S": "main"}, "balance": {"N": str(OPENING_BALANCE)}}
        for account in range(ACCOUNTS):
            api.put_item(TableName="bank", Item={"id": {"S": str(account)}} | opening)

    @contextmanager
    def transferring(self, pause_seconds: float) -> Iterator[None]:
        stop = Event()
        with ThreadPoolExecutor(TELLERS) as threads:
            tellers = [
                threads.submit(self._work, teller, pause_seconds, stop) for teller in range(TELLERS)
            ]
            try:
                yield
            finally:
                stop.set()
            for teller in tellers:
                teller.result()

    def _work(self, teller: int, pause_seconds: float, stop: Event) -> None:
        random = Random(teller)
        while not stop.wait(random.random() * pause_seconds):
            payer, payee = map(str, random.sample(range(ACCOUNTS), 2))
            amount = random.randint(1, 99)
            receipt = f"{payer} {payee} {amount} {random.getrandbits(64)}"
            put = {"Put": {"TableName": "bank", "Item": {"id": {"S": receipt}}}}
            self.begun[receipt] = time.time()
            try:
                self.api.transact_write_items(
                    TransactItems=[addition(payer, -amount), addition(payee, amount), put]
                )
            except ClientError:
                continue  # Transfers conflict with each other, and fail during a crash.
            self.acknowledged[receipt] = time.time()

    def wait_for_transfers(self) -> None:
        wanted = len(self.acknowledged) + 5
        wait_until(lambda: len(self.acknowledged) >= wanted, "transfers fail", TIMEOUT_SECONDS)

    def check_restore(self, source: list[str], complete_to: float, nothing_after: float) -> None:
        """Restore the table, and check its total, its receipts and its index."""
        name = f"bank-{nothing_after}"
        run("restore", *source, "--table", "dynamodb.bank", "--as", f"dynamodb.{name}")
        pages = self.api.get_paginator("scan").paginate(TableName=name)
        items = {item["id"]["S"]: item for page in pages for item in page["Items"]}
        balances = {key: int(item["balance"]["N"]) for key, item in items.items() if " " not in key}
        assert sum(balances.values()) == ACCOUNTS * OPENING_BALANCE, source

        receipts = items.keys() - balances.keys()
        expected = dict.fromkeys(balances, OPENING_BALANCE)
        for payer, payee, amount, _ in map(str.split, receipts):
            expected[payer] -= int(amount)
            expected[payee] += int(amount)
        assert balances == expected, source
        assert {key for key, at in self.acknowledged.items() if at < complete_to} <= receipts, (
            source
        )
        assert [key for key in receipts if self.begun[key] > nothing_after] == [], source

        main = {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "main"}]}
        found = self.api.query(
            TableName=name, IndexName="by-balance", KeyConditions={"branch": main}
        )
        indexed = [(item["id"]["S"], int(item["balance"]["N"])) for item in found["Items"]]
        assert dict(indexed) == balances, source
        assert [balance for _, balance in indexed] == sorted(balances.values()), source
        self.api.delete_table(TableName=name)


def addition(account: str, amount: int) -> dict[str, Any]:
    update = {
        "TableName": "bank",
        "Key": {"id": {"S": account}},
        "UpdateExpression": "ADD balance :amount",
        "ExpressionAttributeValues": {":amount": {"N": str(amount)}},
    }
    return {"Update": update}


def run(*words: str) -> Any:
    result = kvorum(*words, "--json")
    assert result.code == 0, result.err
    return json.loads(result.out)


@contextmanager
def service(folder: Path) -> Iterator[None]:
    """Run the backup service, and end it with SIGKILL."""
    with subprocess.Popen([*KVORUM, "backup", str(folder), "--continuous"]) as process:
        try:
            wait_until(
                lambda: kvorum("backup", "list", str(folder)).code == 0, "no base", TIMEOUT_SECONDS
            )
            yield
            assert process.poll() is None
        finally:
            process.kill()


def restorable_seconds(folder: Path, after: float) -> list[int]:
    """Return the whole seconds that ``kvorum backup list`` shows as restorable."""
    seconds: list[int] = []
    for entry in run("backup", "list", str(folder)):
        if period := entry.get("period"):
            first, last = (
                datetime.fromisoformat(period[end]).timestamp() for end in ("from", "to")
            )
            seconds += range(int(first), int(last) + 1)
    return [second for second in seconds if second > after]


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningCluster]:
    with running_cluster(engine=ON_DISK, partitions=16, dynamodb=True) as cluster:
        monkeypatch.setenv("KVORUM_NODES", ",".join(cluster.addresses))
        yield cluster


@pytest.fixture
def bank(nodes: RunningCluster) -> Iterator[Bank]:
    api = boto3.client(
        "dynamodb",
        endpoint_url=f"http://{nodes.processes['a'].dynamodb}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
        config=Config(retries={"max_attempts": 3}),
    )
    with closing(api):
        yield Bank(api)


def test_restores_to_random_times_have_whole_transfers_despite_crashes(
    nodes: RunningCluster, bank: Bank, tmp_path: Path
) -> None:
    random, per_phase = Random(1), max(1, RESTORES // PHASES)
    times: list[int] = []

    def choose_times() -> None:
        """Wait for new restorable times, and choose the first and some random ones."""
        began = time.time()
        bank.wait_for_transfers()

        def has_enough() -> bool:
            time.sleep(0.5)
            return len(restorable_seconds(tmp_path, began)) > per_phase

        wait_until(has_enough, "no new restore points appear", TIMEOUT_SECONDS + per_phase)
        first, *others = restorable_seconds(tmp_path, began)
        times.extend([first, *random.sample(others, per_phase - 1)])

    # The short form pauses for longer between transfers, to save CPU time.
    with bank.transferring(pause_seconds=6 / RESTORES):
        with service(tmp_path):
            choose_times()
            nodes.kill("b")
            choose_times()
            nodes.start_again("b")
            choose_times()
        with service(tmp_path):
            choose_times()
    for second in times:
        at = datetime.fromtimestamp(second, UTC).isoformat()
        bank.check_restore([str(tmp_path), "--at", at], second - PROMISED_SECONDS, second)


def test_one_time_backups_have_whole_transfers(bank: Bank, tmp_path: Path) -> None:
    backups = []
    with bank.transferring(pause_seconds=0):
        for _ in range(max(3, RESTORES // PHASES)):
            bank.wait_for_transfers()
            began = time.time()
            backups.append(([run("backup", str(tmp_path))["backup"]], began, time.time()))
    for backup in backups:
        bank.check_restore(*backup)
