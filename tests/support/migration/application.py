"""A shop that puts, deletes and transacts in three tables, and knows what they must hold."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

from botocore.exceptions import BotoCoreError, ClientError

from tests.support.fakes.dynamodb import index, table
from tests.support.waiting import wait_until

TABLES = ("carts", "orders", "stock")
KEYS = 40
TIMEOUT_SECONDS = 180


def key_of(number):
    return {"user": {"S": f"zoë {number % 20}"}, "line": {"B": bytes([255, 0, number])}}


class Application:
    def __init__(self):
        self.ledger = {name: {} for name in TABLES}  # The items of each table, by their numbers.
        self.writes = 0
        self._random = Random(0)

    def install(self, client):
        """Create the tables, with an index, a time to live, a backup and some items."""
        for name in TABLES:
            indexes = [index("by-state", "state")]
            client.create_table(
                **table(name, "user line:B", "state", GlobalSecondaryIndexes=indexes)
            )
            for number in range(0, KEYS, 2):
                self.ledger[name][number] = self._item(number)
                client.put_item(TableName=name, Item=self.ledger[name][number])
        expiry = {"Enabled": True, "AttributeName": "expires"}
        client.update_time_to_live(TableName="carts", TimeToLiveSpecification=expiry)
        client.update_continuous_backups(
            TableName="orders",
            PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": True},
        )

    def _item(self, number):
        data = self._random.randbytes(5)
        return key_of(number) | {
            "state": {"S": self._random.choice(["open", "paid"])},
            "total": {"N": f"{self._random.randrange(10**35, 10**36)}.25"},
            "photo": {"B": data},
            "sets": {"L": [{"BS": [data]}, {"NS": ["-1.5"]}, {"SS": ["a"]}]},
            "more": {"M": {"B": {"B": b""}, "no": {"BOOL": False}, "none": {"NULL": True}}},
            "expires": {"N": str(int(time.time()) + 86_400)},
        }

    def write(self, client):
        number, name = self._random.randrange(KEYS), self._random.choice(TABLES)
        item, key = self._item(number), key_of(number)
        if self.writes % 4 == 0:
            _repeat(client.delete_item, TableName=name, Key=key)
            self.ledger[name].pop(number, None)
        elif self.writes % 8 == 1:  # A checkout.
            writes = [{"Put": {"TableName": name, "Item": item}} for name in ("orders", "stock")]
            writes.append({"Delete": {"TableName": "carts", "Key": key}})
            _repeat(client.transact_write_items, TransactItems=writes)
            self.ledger["orders"][number] = self.ledger["stock"][number] = item
            self.ledger["carts"].pop(number, None)
        else:
            _repeat(client.put_item, TableName=name, Item=item)
            self.ledger[name][number] = item
        self.writes += 1

    def wait_for_writes(self):
        wanted = self.writes + 8
        wait_until(lambda: self.writes >= wanted, "the application is stuck", TIMEOUT_SECONDS)

    @contextmanager
    def running(self, client):
        """Keep writing during the block."""
        stop = threading.Event()

        def write():
            while not stop.wait(0.1):
                self.write(client)

        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(write)
            try:
                yield
            finally:
                stop.set()
            writer.result()

    def check(self, client):
        """Check that each table and its index have exactly the items of the ledger."""
        for name in TABLES:
            for options in ({}, {"IndexName": "by-state"}):
                pages = client.get_paginator("scan").paginate(TableName=name, **options)
                items = {item["line"]["B"][2]: item for page in pages for item in page["Items"]}
                assert items == self.ledger[name], name


def _repeat(call, **request):
    """Repeat a write until it is acknowledged, because a node may be down."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return call(**request)
        except (BotoCoreError, ClientError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
