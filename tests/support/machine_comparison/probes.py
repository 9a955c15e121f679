"""Finds out what the callers of a cluster get. Each probe returns an ``Outcome``."""

import json
import re
import warnings
from contextlib import closing
from enum import IntEnum

import kvorum
from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import IncompleteReadWarning
from kvorum.model.key_hashing import table_id_of
from kvorum.status.availability import atomic_outages, unavailable_tables
from kvorum.status.fault_tolerance import margin_of
from kvorum.status.node_states import available_members
from kvorum.status.read_quorums import readers_of
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery

# All acknowledged replicas are on disk, so that no fault of one machine may lose a write.
TABLES = {
    "sloppy": {"durability": "quorum"},
    "strict": {"durability": "quorum", "sloppy": False},
    "atomic": {"resolution": "atomic"},
}
ITEMS = "items"
KEYS = [f"k{number}" for number in range(8)]
FEED_SECONDS = 0.3


class Outcome(IntEnum):
    """The result of a probe, from worst to best."""

    WRONG = 0
    REFUSED = 1  # The caller got a temporary error, or was told that the result may be incomplete.
    RIGHT = 2


def outcome_of(probe, *arguments):
    """Return the outcome of a probe, and its error if it has raised one."""
    try:
        return probe(*arguments), ""
    except kvorum.UnknownTable as error:
        return Outcome.WRONG, repr(error)
    except (kvorum.KvorumError, IncompleteReadWarning) as error:
        return Outcome.REFUSED, repr(error)


def _right_if(condition):
    return Outcome.RIGHT if condition else Outcome.WRONG


def _numbers(*values):
    return {int(number) for value in values for number in re.findall(rb"<round (\d+)>", value)}


class Probes:
    """Writes rounds of numbered values, and remembers the last acknowledged one of each key."""

    def __init__(self):
        self._round = 0
        self.acknowledged = {name: {} for name in (*TABLES, ITEMS)}

    def create_tables(self, client):
        for name, options in TABLES.items():
            client.create_table(name, **options)
        _call(
            client,
            "CreateTable",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        )

    def _next_value(self):
        self._round += 1
        return f"<round {self._round}>"

    def _has_all(self, name, found):
        """Judge the numbers that were found for each key. A failed write may have replaced one."""
        return _right_if(
            all(
                number in found.get(key, ())
                or (name in ("atomic", ITEMS) and max(found.get(key) or [0]) > number)
                for key, number in self.acknowledged[name].items()
            )
        )

    def write(self, client, name):
        """Overwrite the common keys, and add a key that only a fresh listing has."""
        value = self._next_value().encode()
        keys = [*KEYS, f"new{self._round}"]
        # Blind writes, so that a failed write cannot replace an acknowledged one.
        items = [(key, value, None) for key in keys]
        results = client.table(name).put_many(items, return_exceptions=True)
        for key, result in zip(keys, results, strict=True):
            if not isinstance(result, Exception):
                self.acknowledged[name][key] = self._round
        _raise_worst(results)
        return Outcome.RIGHT

    def read(self, client, name, sloppy=None):
        keys = list(self.acknowledged[name])
        results = client.table(name).get_many(keys, sloppy=sloppy, return_exceptions=True)
        found = {
            key: {self.acknowledged[name][key]}
            if isinstance(result, Exception) or result.may_miss_acknowledged
            else _numbers(*result.values)
            for key, result in zip(keys, results, strict=True)
        }
        if self._has_all(name, found) is Outcome.WRONG:
            return Outcome.WRONG
        _raise_worst(results)
        is_doubtful = any(result.may_miss_acknowledged for result in results)
        return Outcome.REFUSED if is_doubtful else Outcome.RIGHT

    def list_keys(self, client, name):
        with warnings.catch_warnings(action="error", category=IncompleteReadWarning):
            listed = {key.decode() for key in client.table(name).keys()}  # noqa: SIM118
        return _right_if(listed >= self.acknowledged[name].keys())

    def list_tables(self, client):
        listed = _call(client, "ListTables")
        return _right_if(ITEMS in listed["TableNames"])

    def put_item(self, client):
        _call(client, "PutItem", Item={"id": {"S": "item"}, "value": {"S": self._next_value()}})
        self.acknowledged[ITEMS]["item"] = self._round
        return Outcome.RIGHT

    def get_item(self, client):
        found = _call(client, "GetItem", Key={"id": {"S": "item"}}, ConsistentRead=True)
        return self._has_all(ITEMS, {"item": _numbers(json.dumps(found).encode())})

    def consume(self, client, name, consumer):
        """Read a table's change feed from its start, or follow the table as a new consumer."""
        table, found = client.table(name), {}
        start = table.changes if name == "atomic" else table.follow
        with start(consumer, timeout_seconds=FEED_SECONDS) as changes:
            for change in changes:
                values = [change.value] if name == "atomic" else change.values
                found.setdefault(change.key.decode(), set()).update(_numbers(*values))
        return self._has_all(name, found)

    def check_backup(self, state):
        """Judge the records of a backup or a restore point that claims to be complete."""
        names = {bytes.fromhex(table["id"]): table["name"] for table in state.manifest.tables}
        found = {name: {} for name in names.values()}
        with closing(state):
            for row in state.rows(set(names)):
                name = names[table_id_of(row.engine_key)]
                found[name][row.partition_key.decode("latin-1")] = _numbers(row.record)
        return min(self._has_all(name, found.get(name, {})) for name in TABLES)


class Claims:
    """What ``kvorum status`` and the metrics say about a cluster."""

    def __init__(self, client):
        statuses, topology = client.statuses(), client.learn_topology()
        tables = tables_of(client, statuses)
        up = available_members(topology, statuses)
        has_outage = bool(atomic_outages(topology, statuses, tables))
        self._warns = bool(
            margin_of(topology, tables, up, has_outage, readers_of(topology, statuses)).text
        )
        self._available = {table.name for table in tables}.difference(
            *unavailable_tables(topology, statuses, tables, up).values()
        )

    def availability(self, name, served):
        """Judge the claim about a table, whose reads and writes had the outcome ``served``."""
        return _right_if(served is Outcome.RIGHT) if name in self._available else Outcome.REFUSED

    def tolerance(self, needs_warning):
        return _right_if(self._warns == needs_warning)


def _raise_worst(results):
    errors = [result for result in results if isinstance(result, Exception)]
    if errors:
        raise max(errors, key=lambda error: isinstance(error, kvorum.UnknownTable))


def _call(client, operation, **request):
    """Make one attempt at a call of the DynamoDB API."""
    table = {} if operation == "ListTables" else {"TableName": ITEMS}
    query = DynamoQuery(0, operation, json.dumps(table | request).encode())
    response = client.runtime.run(ControlRequest(query, DynamoAnswer))
    if response.status != 200:
        is_missing = b"ResourceNotFoundException" in response.body
        raise (kvorum.UnknownTable if is_missing else kvorum.Overloaded)(response.body.decode())
    return json.loads(response.body)
