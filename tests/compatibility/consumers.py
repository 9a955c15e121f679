"""Writes a release's sample data for consumers of ``follow()``, triggers, dead letters and locks.

``make.py`` writes the sample with the release's own nodes and client, and ``test_consumers.py``
continues it with the current code. As in ``features.py``, the clocks are set to 2016, node ``a``
stops cleanly, and node ``b`` is killed.

Every consumer and trigger has handled all keys once. Afterwards, the keys in ``PENDING`` were
changed, and the keys in ``UNCHANGED`` were not.
"""

import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import kvorum
from kvorum.triggers import DeadLetters, run_trigger
from tests.compatibility.features import KEYS, PastNodes
from tests.support.waiting import wait_until

# The tables that have the consumer ``search``, with their conflict resolution modes.
FOLLOWED = {"carts": "siblings", "products": "lww", "seats": "atomic"}
ORDERS = "dynamodb.orders"
TRIGGERED = ("products", "seats", ORDERS)  # The tables that have the trigger ``ship``.

Values = dict[str, int | None]  # None stands for a delete.
UNCHANGED: Values = {f"unchanged {number}": 1 for number in range(KEYS)}
PENDING: Values = {f"changed {number}": 2 for number in range(KEYS)} | {"deleted": None}
# These keys became dead letters of each trigger. A retry of ``queued`` has been requested.
REJECTED: Values = {"failed": 1, "queued": 1}
ERROR = "out of stock"

# Acquires a lock, prints its fencing token, and exits without releasing the lock.
CRASHING_HOLDER = """
import os, sys, kvorum
with kvorum.connect(sys.argv[2:], secure=sys.argv[1]) as client:
    with client.lock("abandoned", ttl_seconds=2) as lock:
        os.write(1, b"%d" % lock.token)
        os._exit(0)
"""


def write_consumers(folder: Path) -> dict[str, Any]:
    """Write the sample into ``folder``, and return the values that the tests need to verify it."""
    nodes = PastNodes(folder, 0)
    nodes.found()
    nodes.start()
    try:
        with nodes.connected() as client:
            _create_tables(nodes, client)
            initial = UNCHANGED | REJECTED | dict.fromkeys(PENDING, 1)
            for table in (*FOLLOWED, ORDERS):
                write(nodes, table, initial)
            expected: dict[str, Any] = {
                "indexes": {
                    table: {one.key: one.index for one in follow(nodes, table, len(initial))}
                    for table in FOLLOWED
                },
                "dead_letters": {table: _start_trigger(nodes, table) for table in TRIGGERED},
            }
            for table in (*FOLLOWED, ORDERS):
                write(nodes, table, PENDING)
            expected["tokens"] = _use_locks(nodes, client)
        nodes.processes["b"].kill()
        nodes.processes["a"].terminate()
        assert nodes.processes["a"].wait() == 0
    finally:
        nodes.stop()
    return expected


def write(nodes: PastNodes, table: str, values: Values) -> None:
    """Write or delete keys of a native table or of the DynamoDB table."""
    if table == ORDERS:
        with closing(nodes.aws("dynamodb")) as dynamodb:
            for key, value in values.items():
                item = {"id": {"S": key}}
                if value is None:
                    dynamodb.delete_item(TableName="orders", Key=item)
                else:
                    dynamodb.put_item(TableName="orders", Item=item | {"n": {"N": str(value)}})
        return
    with nodes.connect() as client:
        native = client.table(table, values=kvorum.JSON)
        for key, value in values.items():
            if value is None:
                del native[key]
            else:
                native[key] = value


def follow(nodes: PastNodes, table: str, count: int) -> list[Any]:
    """Run a table's consumer until it has received ``count`` keys and is idle."""
    received: list[Any] = []
    with nodes.connect() as client:
        followed = client.table(table, values=kvorum.JSON)

        def has_received_all() -> bool:
            with followed.follow("search", timeout_seconds=0) as changes:
                received.extend(changes)
            return len(values_of(received)) >= count

        wait_until(has_received_all, f"the consumer of {table} has missed changes")
    return received


def trigger(
    nodes: PastNodes, table: str, count: int, check: Callable[[Any], None] = lambda _: None
) -> list[Any]:
    """Run a table's trigger until it has received ``count`` keys and is idle.

    The handler calls ``check``, which may raise an exception in order to reject a change.
    """
    received: list[Any] = []

    def handle(change: Any) -> None:
        received.append(change)
        check(change)

    # A trigger on a DynamoDB table refuses a position that is over a day old by its own clock.
    with nodes.connect() as client, mock.patch("time.time", nodes.time):

        def has_received_all() -> bool:
            run_trigger(client.table(table, values=kvorum.JSON), "ship", handle, until_idle=True)
            return len(values_of(received)) >= count

        wait_until(has_received_all, f"the trigger on {table} has missed changes")
    return received


def values_of(changes: list[Any]) -> Values:
    """Return the last delivered value of each key, in the form that ``write`` takes."""
    values: Values = {}
    for change in changes:
        value = None if change.deleted else change.value
        values[change.key] = int(value["n"]["N"]) if isinstance(value, dict) else value
    return values


def _create_tables(nodes: PastNodes, client: kvorum.Client) -> None:
    for table, resolution in FOLLOWED.items():
        client.create_table(table, resolution=resolution)
    with closing(nodes.aws("dynamodb")) as dynamodb:
        dynamodb.create_table(
            TableName="orders",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        )
        dynamodb.get_waiter("table_exists").wait(TableName="orders")


def _start_trigger(nodes: PastNodes, table: str) -> dict[str, str]:
    """Run a new trigger for all existing keys, and return the ids of its dead letters by key."""

    def reject(change: Any) -> None:
        if change.key in REJECTED:
            raise ValueError(ERROR)

    trigger(nodes, table, len(UNCHANGED | REJECTED | PENDING), reject)
    with nodes.connect() as client:
        letters = DeadLetters(client, table, "ship")
        ids = {letter.event.key.decode(): letter.id for letter in letters.all()}
        assert ids.keys() == REJECTED.keys()
        letters.retry([ids["queued"]])
    return ids


def _use_locks(nodes: PastNodes, client: kvorum.Client) -> dict[str, int]:
    """Leave released locks and one whose holder has crashed, and return their fencing tokens."""
    tokens = {}
    for number in range(KEYS):
        with client.lock(f"released {number}") as lock:
            tokens[lock.name] = lock.token
    holder = [sys.executable, "-c", CRASHING_HOLDER, nodes.secure, *nodes.addresses]
    return tokens | {"abandoned": int(subprocess.check_output(holder))}
