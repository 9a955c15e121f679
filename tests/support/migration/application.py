"""A program that writes to the table ``carts`` in many ways, and knows what the table must hold."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

from tests.support.fakes.dynamodb import index, table
from tests.support.migration.aws import REGION

TABLE, BUCKET = "carts", "my-exports"
KEYS = 60


def key_of(number):
    return {"user": {"S": f"zoë {number % 20}"}, "line": {"B": bytes([255, 0, number])}}


class Application:
    def __init__(self, seed=0):
        self.expected = {}  # The items that do not expire, by their numbers.
        self.writes = 0
        self._random = Random(seed)

    def install(self, aws):
        """Create the bucket and the table, with some items."""
        with aws.client("s3") as s3:
            s3.create_bucket(
                Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION}
            )
        with aws.client("dynamodb") as client:
            indexes = [index("by-state", "state")]
            client.create_table(
                **table(TABLE, "user line:B", "state", GlobalSecondaryIndexes=indexes)
            )
            expiry = {"Enabled": True, "AttributeName": "expires"}
            client.update_time_to_live(TableName=TABLE, TimeToLiveSpecification=expiry)
            for number in range(KEYS):
                self.expected[number] = self._item(number)
                client.put_item(TableName=TABLE, Item=self.expected[number])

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
        first, second = self._random.sample(range(KEYS), 2)
        item, kind = self._item(first), self.writes % 5
        if kind == 0:
            client.delete_item(TableName=TABLE, Key=key_of(first))
            self.expected.pop(first, None)
        elif kind == 1:
            put, delete = {"Item": item}, {"Key": key_of(second)}
            client.transact_write_items(
                TransactItems=[
                    {"Put": put | {"TableName": TABLE}},
                    {"Delete": delete | {"TableName": TABLE}},
                ]
            )
            self.expected[first] = item
            self.expected.pop(second, None)
        elif kind == 2:
            tags = {"SS": [f"tag {self.writes}"]}
            client.update_item(
                TableName=TABLE,
                Key=key_of(first),
                UpdateExpression="SET tags = :tags",
                ExpressionAttributeValues={":tags": tags},
            )
            self.expected[first] = self.expected.get(first, key_of(first)) | {"tags": tags}
        elif kind == 3:
            soon = {"expires": {"N": str(int(time.time()) + 2)}}
            client.put_item(TableName=TABLE, Item=self._item(KEYS + first) | soon)
        else:
            client.put_item(TableName=TABLE, Item=item)
            self.expected[first] = item
        self.writes += 1

    @contextmanager
    def running(self, client):
        """Keep writing during the block."""
        stop = threading.Event()

        def write():
            while not stop.wait(0.2):
                self.write(client)

        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(write)
            try:
                yield
            finally:
                stop.set()
            writer.result()

    def check(self, client):
        """Check a table and its index, apart from the items that expire soon."""
        for options in ({}, {"IndexName": "by-state"}):
            pages = client.get_paginator("scan").paginate(TableName=TABLE, **options)
            items = {item["line"]["B"][2]: item for page in pages for item in page["Items"]}
            wanted = {at: one for at, one in self.expected.items() if not options or "state" in one}
            assert {number: item for number, item in items.items() if number < KEYS} == wanted
