"""Requests to every kind of table, whose results are compared with the acknowledged writes.

Each key holds a number that only grows. A failed request is repeated, because a node that stops can
fail the requests in progress. But it must succeed soon, since two nodes are always healthy.
"""

import json
import time
from collections import Counter
from functools import partial

import urllib3

import kvorum

KEYS = [f"key-{number}" for number in range(40)]
REGISTERS = {"siblings": "siblings", "latest": "lww", "atomic": "atomic"}
TABLES = REGISTERS | {"sums": "atomic", "sets": "set", "maps": "map", "counters": "counter"}
SUMS = ("sums", "counters", "items")
OUTAGE_SECONDS_MAX = 30


class CallFailed(Exception):
    """A call of the DynamoDB API has failed temporarily."""


class Workload:
    def __init__(self, cluster, client, random):
        self._client = client
        self._random = random
        self._endpoints = [f"http://{node.dynamodb}" for node in cluster.processes.values()]
        self._http = urllib3.PoolManager(retries=False, timeout=5)
        # The range of each key's number. They differ after an add with an unknown outcome.
        self._least, self._most = Counter(), Counter()
        self._temporary = 0  # Only the temporary key with this number has not been deleted.
        self.calls = self.failed_calls = 0
        for name, resolution in TABLES.items():
            client.create_table(name, resolution=resolution)
        self._call(
            "CreateTable",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[
                {"AttributeName": "group", "KeyType": "HASH"},
                {"AttributeName": "id", "KeyType": "RANGE"},
            ],
            AttributeDefinitions=[
                {"AttributeName": name, "AttributeType": "S"} for name in ("group", "id")
            ],
        )
        self.write(len(KEYS))
        self.replace_temporary_keys()

    def close(self):
        self._http.clear()

    def _call(self, operation, **request):
        response = self._http.request(
            "POST",
            self._random.choice(self._endpoints),
            body=json.dumps({"TableName": "items", **request}),
            headers={
                "X-Amz-Target": f"DynamoDB_20120810.{operation}",
                "Content-Type": "application/x-amz-json-1.0",
            },
        )
        if response.status >= 500 or b"Throttling" in response.data:
            raise CallFailed(response.data)
        assert response.status == 200, f"wrong answer: {operation} gave {response.data}"
        return json.loads(response.data)

    def _insist(self, call, *arguments, **options):
        deadline = time.monotonic() + OUTAGE_SECONDS_MAX
        while True:
            self.calls += 1
            try:
                return call(*arguments, **options)
            except (kvorum.UnknownTable, kvorum.InternalError) as error:
                raise AssertionError(f"wrong answer: {error}") from error
            except (kvorum.KvorumError, CallFailed, urllib3.exceptions.HTTPError) as error:
                self.failed_calls += 1
                if time.monotonic() > deadline:
                    raise AssertionError(f"outage: {error}") from error
                time.sleep(0.02)

    def _expect(self, table, key, number):
        least, most = self._least[table, key], self._most[table, key]
        assert least <= number <= most, f"wrong answer: {table}/{key} is {number}, not {least}"

    def write(self, count):
        """Increase the numbers of some keys in each table."""
        for table in (*TABLES, "items"):
            for key in self._random.sample(KEYS, count):
                number = self._insist(self._increase, table, key)
                self._least[table, key] += 1
                if number is not None:
                    self._expect(table, key, number)
                    self._least[table, key] = number

    def _increase(self, table, key):
        """Return the key's new number, if it is known."""
        self._most[table, key] += 1
        client, number = self._client, self._most[table, key]
        if table == "sums":
            return int(client.table(table).add(key).value)
        if table == "counters":
            client.counters(table)[key].add()
            return None
        if table == "items":
            response = self._call(
                "UpdateItem",
                Key=_item_key(key),
                UpdateExpression="ADD n :one",
                ExpressionAttributeValues={":one": {"N": "1"}},
                ReturnValues="ALL_NEW",
            )
            return int(response["Attributes"]["n"]["N"])
        if table == "sets":
            client.sets(table)[key].add(number)
        elif table == "maps":
            client.maps(table)[key][str(number)] = 1
        else:
            client.table(table).set(key, b"%d" % number)
        return number

    def replace_temporary_keys(self):
        """Delete keys whose values then linger in the files, and must never return."""
        for name in REGISTERS:
            table = self._client.table(name)
            table.delete(f"temporary-{self._temporary}")
            table.set(f"temporary-{self._temporary + 1}", b"0")
        self._temporary += 1

    def check(self):
        """Read every key."""
        client = self._client
        for table in (*REGISTERS, "sums"):
            for key, found in zip(
                KEYS, self._insist(client.table(table).get_many, KEYS), strict=True
            ):
                self._expect(table, key, max(map(int, found.values), default=0))
        for table in ("sets", "maps", "counters"):
            contents = self._insist(getattr(client, table)(table).get_many, KEYS)
            for key, content in zip(KEYS, contents, strict=True):
                number = content if table in SUMS else max(map(int, content), default=0)
                self._expect(table, key, number)
        expected = {*KEYS, f"temporary-{self._temporary}"}
        for table in REGISTERS:
            listed = self._insist(partial(_keys_of, client.table(table)))
            assert listed == expected, f"wrong answer: {table} differs in {listed ^ expected}"
        items = self._insist(self._call, "Scan", ConsistentRead=True)["Items"]
        numbers = {item["id"]["S"]: int(item["n"]["N"]) for item in items}
        for key in KEYS:
            self._expect("items", key, numbers.get(key, 0))
        for key in self._random.sample(KEYS, 5):
            found = self._insist(self._call, "GetItem", Key=_item_key(key), ConsistentRead=True)
            self._expect("items", key, int(found["Item"]["n"]["N"]) if "Item" in found else 0)

    def check_changes(self):
        """Check that the change feed still has every sum that a key has had."""
        seen = {key: set() for key in KEYS}
        for change in self._client.table("sums").changes("drill", anew=True, timeout_seconds=3):
            seen[change.key.decode()].add(int(change.value))
        for key, numbers in seen.items():
            missing = set(range(1, self._least["sums", key] + 1)) - numbers
            assert not missing, f"wrong answer: the feed lacks the sums {missing} of {key}"


def _keys_of(table):
    return set(map(bytes.decode, table.keys()))


def _item_key(key):
    return {"group": {"S": key[-1]}, "id": {"S": key}}
