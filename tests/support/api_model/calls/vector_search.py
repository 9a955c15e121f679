"""The step that searches vectors while other clients write, items expire and an index is added."""

from dataclasses import replace
from functools import partial
from random import Random

import kvorum
from tests.support.api_model.calls import step
from tests.support.api_model.calls.dynamodb import CONTENTION, DYNAMODB, Rejected, api
from tests.support.api_model.dynamodb import vectors
from tests.support.api_model.model.history import NEVER, SECOND, Call, Mismatch
from tests.support.api_model.model.items import typed_item
from tests.support.api_model.model.vector_search import ATTRIBUTE, Version, possible_states

KEYS = tuple("abcdef")
ROUNDS = 6
PAUSES_US = (0, 0, 0, 0, 2_000, 50_000, SECOND)


class VectorTable:
    """A table of the step's own, and the writes of each of its items."""

    def __init__(self, c):
        self.name = f"{c.table.name}-{c.program.new_number()}"
        self.indexes = [
            vectors.new_index(name, *map(c.random.choice, (vectors.DISTANCES, vectors.SCHEMAS)))
            for name in ("first", "added")
        ]
        self.searchable = self.indexes[:1]
        self.versions = {key: [] for key in KEYS}
        self.errors = []

    def create(self, c):
        api(c, Call(c.now), "CreateTable", **vectors.table_request(self.name, self.indexes[0]))
        expiry = {"Enabled": True, "AttributeName": "ends"}
        api(c, Call(c.now), "UpdateTimeToLive", TableName=self.name, TimeToLiveSpecification=expiry)

    def repeat(self, c, action, rounds=ROUNDS):
        """Continue after errors, so that the searches during and after a fault are judged too."""
        for _ in range(rounds):
            c.program.sleep(c.random.choice(PAUSES_US))
            try:
                action(c)
            except (kvorum.KvorumError, Mismatch) as error:
                if not (isinstance(error, Rejected) and error.name in CONTENTION):
                    self.errors.append(error)

    def add_index(self, c):
        request = {
            "TableName": self.name,
            "AttributeDefinitions": vectors.definitions_for(*self.indexes),
            "VectorIndexUpdates": [{"Create": self.indexes[1].definition()}],
        }
        api(c, Call(c.now), "UpdateTable", **request)
        self.searchable = self.indexes

    def _new_version(self, c, call, key):
        item, expires_at = vectors.draw_item(c.random, key), NEVER
        if c.chance(0.2):
            item["ends"] = (c.program.epoch_us + c.now) // SECOND + c.random.choice((1, 2))
            expires_at = item["ends"] * SECOND - c.program.epoch_us
        self.versions[key].append(Version(call, item, expires_at))
        return {"TableName": self.name, "Item": typed_item(item)}

    def write(self, c):
        call, (key, other) = Call(c.now), c.random.sample(KEYS, 2)
        target = {"TableName": self.name, "Key": typed_item({"id": key})}
        match c.random.choice(("put", "put", "update", "delete", "transaction", "refused")):
            case "put":
                api(c, call, "PutItem", **self._new_version(c, call, key))
            case "update":
                api(c, call, "UpdateItem", **target, **self._replacement(c, call, key))
            case "delete":
                self.versions[key].append(Version(call, None))
                api(c, call, "DeleteItem", **target)
            case "transaction":
                puts = [{"Put": self._new_version(c, call, one)} for one in (key, other)]
                api(c, call, "TransactWriteItems", TransactItems=puts)
            case "refused":
                self._abort_transaction(c, call, key)

    def _replacement(self, c, call, key):
        """Return an update that changes every attribute, so that its result is known."""
        item = self._new_version(c, call, key)["Item"]
        names = [*vectors.POOLS, ATTRIBUTE, "ends"]
        updates = {n: {"Value": item[n]} if n in item else {"Action": "DELETE"} for n in names}
        return {"AttributeUpdates": updates}

    def _abort_transaction(self, c, call, key):
        """Claim the entries of an item that is never written."""
        put = {"TableName": self.name, "Item": typed_item(vectors.draw_item(c.random, key))}
        missing = {"TableName": self.name, "Key": typed_item({"id": "missing"})}
        check = missing | {"ConditionExpression": "attribute_exists(id)"}
        with c.expecting(Rejected, "a transaction with a false condition"):
            writes = [{"Put": put}, {"ConditionCheck": check}]
            api(c, call, "TransactWriteItems", TransactItems=writes)

    def search(self, c):
        call = Call(c.now)
        search = vectors.draw_search(c.random, c.random.choice(self.searchable))
        results = api(c, call, "SearchVectors", **search.request(self.name))["SearchResults"]
        states = {key: possible_states(one, call) for key, one in self.versions.items()}
        search.check(results, states)


@step(DYNAMODB, needs_records=False)
def search_vectors_beside_writes(c):
    table = VectorTable(c)
    table.create(c)
    table.repeat(c, table.write)

    def thread(action, rounds=ROUNDS):
        client, random = c.random.choice(c.program.clients), Random(c.random.random())
        return partial(table.repeat, replace(c, client=client, random=random), action, rounds)

    actions = (table.write, table.write, table.search, table.search)
    c.program.together([*map(thread, actions), thread(table.add_index, 1)])
    c.program.sleep(c.random.choice((0, 3 * SECOND)))
    table.repeat(c, table.search, 3)
    if table.errors:  # A fault excuses neither a wrong result nor a rejection.
        raise max(table.errors, key=lambda error: isinstance(error, Mismatch | Rejected))
