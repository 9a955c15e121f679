"""Which claims on index entries are released by queries, by repairs and by due work."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.items import index_reads, transactions
from kvorum.dynamodb.operations.leader_functions import (
    CLAIM_ENTRY,
    RELEASE_ENTRY,
    decode_entry,
    encode,
    json_of,
)
from kvorum.dynamodb.operations.store.index_maintenance import (
    digest_of,
    expiry_of_entry,
    index_entry_key,
    release,
)
from kvorum.dynamodb.operations.store.index_types import IndexEntry
from kvorum.dynamodb.operations.tables import due_cleanup, index_repair
from kvorum.dynamodb.operations.tables.index_repair import Claim, remove_orphans, restore_claims
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.model.dynamodb_locks import lock_of
from kvorum.model.records.liveness import NEVER
from kvorum.model.users import AccessLevel
from kvorum.protocol.replicas.due_index import CONFIRM, RELEASE, UNLOCK
from tests.support.due_rows import queued_keys
from tests.support.fakes.dynamodb import DynamoNode, index, stored_values, table

SECOND = 1_000_000
OLD = CLAIM_ABANDONED_AFTER.us + 1
KEY = {"id": {"S": "a"}}
ITEM = KEY | {"state": {"S": "new"}}
UNAVAILABLE = Failure("ServiceUnavailable", "no leader")


def returning(result):
    """Return steps that end at once."""
    yield from ()
    return result


class Orders(DynamoNode):
    """A table with two indexes. Due work runs only when the test says so."""

    def __init__(self, name="orders", **options):
        super().__init__()
        self.api.runtime.stopwatch = lambda: 0.0
        self.name, self.records = name, self.one.node.records
        indexes = [index("by-state", "state"), index("by-shop", "shop")]
        definition = table(name, "id", "state shop", GlobalSecondaryIndexes=indexes, **options)
        self.request("CreateTable", **definition)
        self.table = self.run(self.api.state.catalog.find, name, AccessLevel.READ)
        self.index = self.table.indexes[0]

    def request(self, operation, **body):
        response = self.call(operation, json.dumps({"TableName": self.name} | body).encode())
        assert response.status == 200, response.body
        return json.loads(response.body)

    def wait_for(self, results):
        self.driver.end()
        while not results:
            self.run_for(0.001)
        return results[0]

    def run(self, steps, *arguments):
        """Run steps in a call, and return their result or failure."""
        results = []

        def operation(call):
            try:
                results.append((yield from steps(call, *arguments)))
            except Failure as failure:
                results.append(failure)
            return b""

        ApiCall(self.api.state, operation).begin()
        return self.wait_for(results)

    def entry_key(self, state="new"):
        digest = digest_of(self.table.schema.key_of(KEY))
        return index_entry_key(self.index.schema, KEY | {"state": {"S": state}}, digest)

    def change_entry(self, function, argument, state="new"):
        change = self.index.id, self.entry_key(state), function, encode(argument)
        self.run(lambda call: call.send_all([call.change_request(*change)]))

    def claim(self, token, age_us=OLD, state="new"):
        self.change_entry(CLAIM_ENTRY, [KEY, token, self.one.env.wall - age_us], state)

    def values(self, number=0):
        return stored_values(self, self.name[:95], number)

    def claims(self):
        return {token for entry in self.values(1) for token in decode_entry(entry).claims}

    def put(self):
        """Write the item, and return its claims."""
        self.request("PutItem", Item=ITEM)
        return self.claims()

    def transact(self):
        items = ITEM, {"id": {"S": "b"}}
        puts = [{"Put": {"TableName": self.name, "Item": item}} for item in items]
        self.request("TransactWriteItems", TransactItems=puts)

    def locks(self):
        return sum(lock_of(value) is not None for value in self.values())

    def query(self):
        condition = {"ComparisonOperator": "EQ", "AttributeValueList": [ITEM["state"]]}
        return self.request("Query", IndexName="by-state", KeyConditions={"state": condition})

    def repair(self, position="", duration_us=60 * SECOND):
        return self.run(remove_orphans, self.table, self.index, position, duration_us)

    def clean_up(self, queue=CONFIRM):
        """Do the work of all rows in a queue, and return whether it succeeded."""
        outcomes = []
        for partition in self.records.due.due_partitions(queue, NEVER):
            rows, results = self.records.due.read(queue, partition, 99), []
            due_cleanup.begin_cleanup(self.api.state, queue, partition, rows, results.append)
            outcomes.append(self.wait_for(results))
        assert outcomes
        return all(outcomes)

    def queue_release(self, value=None):
        """Add the row that the expiry of the item would add."""
        self.records.due.add(
            RELEASE, 1, self.one.key(table=self.table.id), value or self.values()[0]
        )


@pytest.fixture
def orders():
    return Orders()


@pytest.fixture
def locked(orders, monkeypatch):
    """A table with the locks of a committed transaction that ended long ago."""
    monkeypatch.setattr(transactions, "_unlock", lambda *_: iter(()))
    orders.transact()
    orders.one.env.wall += OLD
    return orders


def spy_on(monkeypatch, owner, name):
    spy = Mock(wraps=getattr(owner, name))
    monkeypatch.setattr(owner, name, lambda *arguments: spy(*arguments))
    return spy


# Abandoned claims.


@pytest.mark.parametrize("clean", [Orders.query, Orders.repair, Orders.clean_up])
@pytest.mark.parametrize(("age_us", "kept"), [(OLD - 1, {"claim"}), (OLD, set())])
def test_claim_without_an_item_is_released_once_its_write_must_have_ended(
    orders, clean, age_us, kept
):
    orders.pass_time = lambda us: setattr(orders.one.env, "now", orders.one.env.now + us)
    orders.claim("claim", age_us)
    clean(orders)
    assert orders.claims() == kept


@pytest.mark.parametrize("clean", [Orders.query, Orders.repair, Orders.clean_up])
def test_fresh_claim_is_kept_beside_an_old_one(orders, clean):
    """Otherwise the item of the write in progress would be missing from the index."""
    orders.claim("old")
    orders.claim("fresh", age_us=0)
    clean(orders)
    assert "fresh" in orders.claims()


def test_query_keeps_a_claim_whose_item_only_the_leader_has(orders, monkeypatch):
    def lagging(call, table_id, keys, from_leaders, read=index_reads.bulk_get):
        return read(call, table_id, keys if from_leaders else [(b"missing", b"")] * len(keys))

    used = orders.put()
    orders.one.env.wall += OLD
    monkeypatch.setattr(index_reads, "bulk_get", lagging)
    assert (orders.query()["Count"], orders.claims()) == (0, used)


@pytest.mark.parametrize("clean", [Orders.repair, Orders.clean_up])
def test_only_the_claim_that_the_item_uses_stays(orders, clean):
    used = orders.put()
    orders.claim("failed write")
    orders.claim("failed move", state="sent")
    orders.one.env.wall += OLD
    clean(orders)
    assert orders.claims() == used


def test_needed_entry_keeps_a_foreign_claim_until_its_own_is_restored(orders):
    (token,) = orders.put()
    orders.claim("foreign")
    orders.change_entry(RELEASE_ENTRY, [token])
    orders.repair()
    assert orders.claims() == {"foreign"}
    orders.run(restore_claims, [Claim(orders.index.id, orders.entry_key(), KEY, token)])
    orders.repair()
    assert orders.claims() == {token}


@pytest.mark.parametrize("clean", [Orders.repair, Orders.clean_up])
def test_claims_of_a_locked_item_stay(locked, clean):
    clean(locked)
    assert len(locked.claims()) == 1


def test_correct_entry_causes_no_write_and_no_check_by_the_leader(orders, monkeypatch):
    (token,) = orders.put()
    writes = spy_on(monkeypatch, ApiCall, "change_request")
    checks = spy_on(monkeypatch, due_cleanup, "release_unused")
    orders.run(restore_claims, [Claim(orders.index.id, orders.entry_key(), KEY, token)])
    orders.repair()
    assert orders.clean_up()
    assert (writes.called, [call.args[-1] for call in checks.call_args_list]) == (False, [[]])
    assert not queued_keys(orders.records, CONFIRM)


def test_entry_that_has_vanished_needs_no_work(orders, monkeypatch):
    orders.put()
    orders.request("DeleteItem", Key=KEY)
    orders.records.due.add(CONFIRM, 1, orders.one.key(table=orders.index.id))
    reads = spy_on(monkeypatch, ApiCall, "get_request")
    assert (orders.clean_up(), reads.called) == (True, False)
    arguments = orders.table, orders.index, [orders.entry_key()]
    assert orders.run(index_repair.release_unused, *arguments) is None
    assert release(None, ["token"]) is None


def test_only_the_first_owner_confirms_claims(orders, monkeypatch):
    orders.claim("old")
    monkeypatch.setattr(PrimaryRegion, "owners", lambda self, partition: (2, 1))
    confirmations = spy_on(monkeypatch, due_cleanup, "_confirm_claims")
    assert (orders.clean_up(), confirmations.called) == (True, False)


def test_repair_stops_at_its_time_limit_and_continues_from_there(orders, monkeypatch):
    monkeypatch.setattr(index_repair, "PAGE_ENTRIES", 1)
    for state in "abcd":
        orders.claim(state, state=state)
    position = orders.repair(duration_us=0)
    assert len(orders.claims()) >= 3
    assert (orders.repair(position), orders.claims()) == (None, set())


def test_incomplete_listing_fails_the_repair(orders, monkeypatch):
    page = Mock(text="a partition is unavailable", keys=[], start=b"")
    monkeypatch.setattr(ApiCall, "send_control", lambda *_: returning(page))
    assert orders.repair().name == "ServiceUnavailable"


@pytest.mark.parametrize(("tokens", "expiry"), [(["a.5", "b.7"], 7), (["a.5", "b"], 0)])
def test_entry_expires_with_its_last_claim(tokens, expiry):
    assert expiry_of_entry(IndexEntry(KEY, dict.fromkeys(tokens, 0))) == expiry


# Expired items.


def test_failed_release_is_retried(orders, monkeypatch):
    orders.put()
    orders.claim("later write", age_us=0)
    orders.queue_release()
    with monkeypatch.context() as patch:
        patch.setattr(ApiCall, "try_send_all", lambda *_: returning([UNAVAILABLE]))
        assert not orders.clean_up(RELEASE)
    assert orders.clean_up(RELEASE)
    assert (orders.claims(), queued_keys(orders.records, RELEASE)) == ({"later write"}, [])


def test_release_in_a_deleted_index_is_not_retried(orders, monkeypatch):
    orders.put()
    orders.queue_release()
    gone = Failure(RESOURCE_NOT_FOUND, "")
    monkeypatch.setattr(ApiCall, "try_send_all", lambda *_: returning([gone]))
    assert orders.clean_up(RELEASE)


def test_item_from_before_its_index_releases_nothing(orders):
    used = orders.put()
    orders.queue_release(json_of(orders.values()[0]))
    assert (orders.clean_up(RELEASE), orders.claims()) == (True, used)


@pytest.mark.parametrize("queue", [RELEASE, CONFIRM])
@pytest.mark.parametrize("part", ["items", "index", "description", "last description"])
def test_work_ends_if_its_table_is_partly_deleted(orders, monkeypatch, queue, part):
    orders.put()
    orders.queue_release()
    catalog, registry = orders.api.state.catalog, orders.one.node.registry
    if part in ("items", "index"):
        storage = registry.live(orders.table.id if part == "items" else orders.index.id)
        orders.run(catalog.drop_table, storage.name)
    else:
        following = [SimpleNamespace(name="other")] if part == "description" else []
        monkeypatch.setattr(catalog, "read", lambda *_: returning((None, None)))
        monkeypatch.setattr(catalog, "records", lambda *_: returning(following))
    assert orders.clean_up(queue)
    assert not queued_keys(orders.records, queue)


def test_table_is_found_among_others_with_the_same_long_prefix():
    orders = Orders("x" * 95 + "b")
    orders.put()
    orders.queue_release()
    orders.request("CreateTable", **table("x" * 95 + "a", "id"))
    assert (orders.clean_up(RELEASE), orders.claims()) == (True, set())


def test_cleanup_ignores_the_rate_limit(orders, monkeypatch):
    orders.claim("old")
    writes = spy_on(monkeypatch, ApiCall, "change_request")
    orders.clean_up()
    assert not writes.call_args.args[0].is_rate_limited


def test_rows_stay_while_the_disk_is_full(locked):
    locked.records.due.add(RELEASE, 1, locked.one.key())
    locked.records.due.add(UNLOCK, 1, locked.one.key())
    before = queued_keys(locked.records)
    locked.one.store.buffer.fail("the disk is full")
    assert [locked.clean_up(queue) for queue in (RELEASE, UNLOCK)] == [True, True]
    assert queued_keys(locked.records) == before


# Locks.


@pytest.mark.parametrize(("is_owner", "locks"), [(True, 0), (False, 2)])
def test_only_owners_in_the_primary_region_remove_locks(locked, monkeypatch, is_owner, locks):
    locked.records.due.add(UNLOCK, 1, locked.one.key(table=locked.table.id))
    monkeypatch.setattr(PrimaryRegion, "owns", lambda self, partition: is_owner)
    assert (locked.clean_up(UNLOCK), locked.locks()) == (True, locks)


def test_lock_that_the_leader_no_longer_has_is_left_to_replication(locked, monkeypatch):
    monkeypatch.setattr(ApiCall, "send_all", lambda *_: returning([None]))
    assert (locked.clean_up(UNLOCK), locked.locks()) == (True, 2)
