"""An SDK's write is applied once and succeeds, although its log entry was compacted early."""

from types import SimpleNamespace

import msgspec
import pytest

from kvorum.base.durations import STREAM_START_MARGIN
from kvorum.base.thresholds import PUT_IDS_PER_ROW, RAFT_LOG_BYTES, RETAINED_CHANGES_BYTES, lowered
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.forgotten_puts import may_be_forgotten
from kvorum.features.atomic.history_transfer import HistoryTransfers
from kvorum.features.atomic.put_id_transfer import PutIdTransfers
from kvorum.features.atomic.raft.saved_put_ids import SavedPutIds, read_rows
from kvorum.model.dynamodb_names import FUNCTION_PREFIX
from kvorum.model.keyspace import KEY_REVISION, SPACE_PUT_IDS
from kvorum.simulator.checks.dynamodb.availability import owners_of
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.wire.client_frames import AGE_KNOWN, RESENT
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from tests.support.scripts import NAMES, Stage

pytestmark = pytest.mark.pure
KEY = {"id": {"S": "k"}}
ADD = {
    "TableName": "items",
    "Key": KEY,
    "UpdateExpression": "ADD n :one",
    "ExpressionAttributeValues": {":one": {"N": "1"}},
    "ReturnValues": "UPDATED_NEW",
}
CALLS = 5


class Counter(Stage):
    """Three nodes with a counter, whose first owner is the leader whenever it can be."""

    def __init__(self):
        super().__init__()
        self.play("cluster a b c n=3 dynamodb=items", "item a k", "pass 4s")
        self.owners = owners_of(self.world, self.dynamodb.storage, b"k")
        self.first, self.second, self.third = (NAMES[member - 1] for member in self.owners)

    def attempt(self, call, number, member):
        """Send one attempt of a call, and return the sum in its response, or else its status."""
        query = DynamoQuery(0, "UpdateItem", msgspec.json.encode(ADD), f"call {call}", number)
        client, answers = CoroutineClient(self.client, 10 * SECOND), []

        async def send():
            answers.append(await client.run(ControlRequest(query, DynamoAnswer, target=member)))

        client.start(send())
        schedule = self.world.schedule
        schedule.run_until(schedule.now + 10 * SECOND, lambda: bool(answers))
        if answers[0].status != 200:
            return answers[0].status
        return int(msgspec.json.decode(answers[0].body)["Attributes"]["n"]["N"])

    def add(self):
        """Let the retries of some calls succeed, and wait until their entries are compacted."""
        sums = [self.attempt(call, 2, self.owners[1]) for call in range(CALLS)]
        assert sums == list(range(1, CALLS + 1))
        self.play("pass 3s")
        log = self.log_of(self.owners[1])
        assert log.compacted_index == log.last_index

    def log_of(self, member):
        node = self.world.process(member).node
        table = node.registry.by_name(self.dynamodb.storage)
        key = node.requests.locator.engine_key(table.id, b"k", b"")
        return node.feature(AtomicTables).groups.logs[node.ring.partition_of_engine_key(key)]

    def assert_applied_once(self):
        """Check the late first attempts, further retries, and the retry of a call that is new."""
        member = self.owners[0]
        for number in (1, 3):
            sums = [self.attempt(call, number, member) for call in range(CALLS)]
            assert sums == list(range(1, CALLS + 1))
        assert self.attempt("new", 2, member) == CALLS + 1
        assert self.log_of(member).leader_id == member

    def rows(self):
        return [rows for one in self.world.running for rows in read_rows(one.store).values()]


@pytest.fixture
def counter():
    with lowered({RAFT_LOG_BYTES.name: 1, PUT_IDS_PER_ROW.name: 2}):
        counter = Counter()
        yield counter
    assert not counter.world.failures


def restart_all(counter, how="stop"):
    counter.add()
    counter.play(*(f"{how} {name}" for name in "abc"), *(f"start {name}" for name in "abc"))
    counter.play("pass 3s")


def lose_power(counter):
    restart_all(counter, "power")


def catch_up(counter):
    counter.play(f"kill {counter.first}")
    counter.add()
    counter.play(f"start {counter.first}", "pass 15s")


def catch_up_and_restart(counter):
    catch_up(counter)
    counter.play(f"kill {counter.first}", f"start {counter.first}", "pass 10s")


def replace_all_disks(counter):
    counter.add()
    for name in (counter.second, counter.third, counter.first):
        counter.play(f"kill {name}", f"wipe {name}", f"start {name}", "pass 10s")


@pytest.mark.parametrize(
    "event", [restart_all, lose_power, catch_up, catch_up_and_restart, replace_all_disks]
)
def test_write_is_applied_once(counter, event):
    event(counter)
    counter.assert_applied_once()


def test_leader_without_the_entry_gets_it_from_another_owner(counter, monkeypatch):
    monkeypatch.setattr(HistoryTransfers, "start_rounds", lambda self: None)
    catch_up(counter)
    counter.assert_applied_once()


def test_entries_of_a_table_without_a_stream_are_kept_for_retries():
    with lowered({RAFT_LOG_BYTES.name: 1, RETAINED_CHANGES_BYTES.name: 200_000}):
        counter = Counter()
        counter.add()
        for process in counter.world.running:
            groups = process.node.feature(AtomicTables).groups
            read_at = process.env.wall + STREAM_START_MARGIN.us
            groups.retention.unread.set_streamless(frozenset([counter.dynamodb.storage]), read_at)
            groups.active_logs.update(dict.fromkeys(groups.logs))
        counter.play("pass 3s")
        counter.assert_applied_once()


def test_replica_does_not_vote_before_it_has_the_put_ids(counter, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(PutIdTransfers, "copy_ids", lambda self, log: None)
        catch_up(counter)
        assert not counter.log_of(counter.owners[0]).is_voting
    counter.play(f"kill {counter.first}", f"start {counter.first}", "pass 10s")
    counter.assert_applied_once()


def test_saved_put_ids_are_deleted_after_two_retry_windows(counter):
    counter.add()
    counter.play("pass 100s")
    assert counter.log_of(counter.owners[0]).saved_put_ids.index_by_id
    counter.play("pass 30s")
    assert not counter.rows()
    log = counter.log_of(counter.owners[0])
    assert log.saved_put_ids.index_by_id == log.index_by_put_id == {}


def upgrade(counter):
    """Restart all nodes on stores of 0.8.0, which have no saved put ids."""
    for process in counter.world.running:
        process.node.store.delete(KEY_REVISION)
        process.node.store.drop_range(SPACE_PUT_IDS, SPACE_PUT_IDS + b"\xff")
    counter.play(
        *(f"stop {name}" for name in "abc"), *(f"start {name}" for name in "abc"), "pass 3s"
    )


def test_retry_is_refused_just_after_the_upgrade_of_a_store_without_saved_ids(counter):
    counter.add()
    upgrade(counter)
    assert counter.attempt(0, 3, counter.owners[0]) == 500


def test_write_that_a_node_repeats_is_accepted_if_it_is_younger_than_the_unknown_ids(counter):
    counter.add()
    upgrade(counter)
    node, log = counter.world.process(counter.owners[0]).node, counter.log_of(counter.owners[0])
    table_id = node.registry.by_name(counter.dynamodb.storage).id
    put = SimpleNamespace(
        first_sent=log.put_ids_since + 1, content_type=FUNCTION_PREFIX, table_id=table_id
    )
    put.retry_flags = RESENT
    assert may_be_forgotten(node, log, put)
    put.retry_flags |= AGE_KNOWN
    assert not may_be_forgotten(node, log, put)


def test_replica_without_saved_ids_learns_them_from_the_changes_that_it_copies(
    counter, monkeypatch
):
    """A first attempt that arrives after its retry looks like any new write."""
    monkeypatch.setattr(SavedPutIds, "open_gap", lambda self, index: None)
    counter.world.process(counter.owners[0]).node.store.delete(KEY_REVISION)  # As of 0.8.0.
    counter.play("pass 100ms")
    catch_up(counter)
    assert counter.attempt(0, 1, counter.owners[0]) == 1


@pytest.mark.parametrize(
    ("event", "method"), [(restart_all, "load"), (catch_up, "open_gap")], ids=["load", "copy"]
)
def test_lost_put_ids_are_noticed(counter, monkeypatch, event, method):
    monkeypatch.setattr(SavedPutIds, method, lambda self, argument: None)
    event(counter)
    assert counter.attempt(0, 1, counter.owners[0]) == CALLS + 1
