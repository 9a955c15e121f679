"""``kvorum dynamodb move`` between two imitations of AWS, and into a real node."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import count
from threading import Event

import pytest

from kvorum.cli.dynamodb import move as command
from kvorum.cli.framework.output import out
from kvorum.dynamodb.move import cutover, lease, stream, table_setup
from kvorum.dynamodb.move.progress import PROGRESS_TABLE
from kvorum.dynamodb.move.remote import endpoint
from kvorum.dynamodb.move.remote.errors import Stopped
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.dynamodb.operations.errors import Failure
from kvorum.errors import InUse
from tests.cluster.dynamodb.test_incremental_import import node  # noqa: F401
from tests.cluster.dynamodb.test_tools import api_at
from tests.support.command_line import kvorum
from tests.support.fakes.dynamodb import index, table
from tests.support.mentions import assert_mentions
from tests.support.migration.imitation import Imitation
from tests.support.migration.profiles import use_profiles

FINISH = ("--cut-over", "--watch", "0")
STREAM = {"StreamEnabled": True, "StreamViewType": "OLD_IMAGE"}
TIMEOUT_SECONDS = 100


def item(number, version=0, **attributes):
    return {"id": {"N": str(number)}, "version": {"N": str(version)}} | attributes


class Pair:
    """A source with the table ``carts``, and an empty target."""

    def __init__(self, source, target):
        self.source, self.target = source, target
        self.original = source.create(table("carts", "id:N"))
        self.original.put(*map(item, range(60)))

    @property
    def copy(self):
        return self.target.tables["carts"]

    def run(self, *options, back=False, target=None, name="move"):
        urls = [self.source.url, target or self.target.url][:: -1 if back else 1]
        ends = "--source {} --source-profile aws --target {} --target-profile other".format(*urls)
        return kvorum("dynamodb", name, "carts", *ends.split(), *options)

    def finish(self, *options, back=False):
        result = self.run(*FINISH, *options, back=back)
        assert result.code == 0, result
        assert self.copy.items == self.original.items
        return result

    def run_until(self, state, *options, back=False):
        """Run the move until it shows a state, and stop it as Ctrl-C does."""
        line = command.out.line

        def stop_at_state(text=""):
            line(text)
            if text.startswith(f"carts: {state}"):
                raise Stopped

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(command.out, "line", stop_at_state)
            result = self.run(*options, back=back)
        assert (result.code, "resume" in result.err) == (1, True), result
        return result


@pytest.fixture
def pair(tmp_path, monkeypatch):
    use_profiles(tmp_path, monkeypatch)
    for module in (stream, lease, table_setup):
        monkeypatch.setattr(module, "POLL_SECONDS", 0.005)
    monkeypatch.setattr(command, "TICK_SECONDS", 0.02)
    monkeypatch.setattr(cutover, "QUIET_SECONDS", 0)
    monkeypatch.setattr(stream, "EMPTY_PAGES_OLD", 35)  # The imitation has up to 30 in a row.
    with Imitation() as source, Imitation() as target:
        yield Pair(source, target)


def test_changes_arrive_although_shards_split_and_iterators_expire(pair):
    writes = count()

    def write_during_scans(operation, request):
        if operation == "Scan" and (number := next(writes)) < 30:
            with pair.source.mutex:
                pair.original.put(item(number, 1), item(100 + number))
                pair.original.delete(item(59 - number))
                if number % 10 == 0:
                    pair.original.streams[-1].split(2 if number else 1)
                    pair.original.streams[-1].expire_iterators()

    pair.source.after = write_during_scans
    assert "gap" not in pair.finish().err
    assert next(writes) > 30


def test_cutover_reads_only_the_changed_keys_even_in_a_shard_that_is_not_listed_yet(pair):
    pair.run_until("ready")
    pair.original.streams[-1].split()
    pair.original.put(item(1, 1), item(1, 2), item(2, 1))
    pair.original.delete(item(3))
    pair.source.counts.clear()
    pair.target.counts.clear()
    pair.finish()
    assert (pair.source.counts["items read"], pair.target.counts["items read"]) == (3, 3)


def test_scanned_item_does_not_overwrite_a_later_read_of_its_key(pair, monkeypatch):
    """The check of the copy would repair the item, so the test watches the target's writes."""
    is_written, versions = Event(), []

    def delay_page(operation, request):
        if operation == "Scan" and request["Segment"] == 0 and not versions:
            versions.append(0)
            pair.original.put(first | {"version": {"N": "1"}})
            assert is_written.wait(TIMEOUT_SECONDS)

    def note_write(operation, request):
        for write in (
            request.get("RequestItems", {}).get("carts", ()) if "Write" in operation else ()
        ):
            if (written := write["PutRequest"]["Item"])["id"] == first["id"]:
                versions.append(int(written["version"]["N"]))
                is_written.set()

    first = pair.original.items[pair.original.order[0]]
    pair.source.after, pair.target.after = delay_page, note_write
    pair.finish()
    assert versions == sorted(versions)
    assert versions[-1] == 1


def test_move_that_is_stopped_before_its_cutover_fails(pair):
    result = pair.run_until("ready")
    assert (result.code, "ok" in result.out.split()) == (1, False)
    assert_mentions(result.out, "copying", "of about 60 items", "lag")


def test_interrupted_copy_resumes_from_its_saved_positions(pair):
    def fail_second_pages(operation, request):
        if operation == "Scan" and "ExclusiveStartKey" in request:
            raise Failure("AccessDeniedException", "Not now")

    pair.source.before = fail_second_pages
    assert pair.run().code == 2
    starts = []
    pair.source.before = lambda operation, request: operation == "Scan" and starts.append(request)
    pair.finish()
    first_pages = {request["Segment"]: request for request in reversed(starts)}
    assert any("ExclusiveStartKey" in request for request in first_pages.values())


@pytest.mark.parametrize("gap", ["trimmed", "shard gone", "disabled", "a day"])
def test_gap_in_the_stream_is_repaired(pair, monkeypatch, gap):
    pair.run_until("ready")
    if gap == "disabled":
        pair.original.set_stream({"StreamEnabled": False})
    pair.original.put(item(1, 1), item(100))
    pair.original.delete(item(2))
    if gap == "shard gone":
        pair.original.streams[-1].split(1)
    pair.original.streams[-1].trim()
    if gap == "a day":  # Without a sequence number, a new iterator skips the lost records silently.
        pair.original.streams[-1].expire_iterators()
        real = time.time
        monkeypatch.setattr(time, "time", lambda: real() + 86_400)
    assert "gap" in pair.finish().err


def test_source_that_is_deleted_and_created_again_does_not_empty_the_copy(pair):
    pair.run_until("ready")

    def replace_source(operation, request):
        if operation == "DescribeStream" and pair.source.tables["carts"] is pair.original:
            with pair.source.mutex:
                del pair.source.tables["carts"]
                pair.source.create(table("carts", "id:N"))
            raise Failure("ResourceNotFoundException", "The stream is gone")

    pair.source.before = replace_source
    assert_mentions(pair.run(*FINISH).err, "created again")
    assert_mentions(pair.run(*FINISH).err, "--overwrite")
    assert pair.copy.items == pair.original.items


def test_cutover_waits_until_the_source_is_no_longer_written(pair, monkeypatch):
    pair.run_until("ready")
    versions = count(1)

    def keep_writing(operation, request):
        if operation == "GetRecords" and (version := next(versions)) < 60:
            pair.original.put(item(1, version))

    pair.source.after = keep_writing
    pair.finish()
    assert item(1, 59) in pair.copy.items.values()


def test_cutover_does_not_wait_for_the_deletions_of_time_to_live(pair):
    pair.original.put(*map(item, range(60, 400)))
    pair.run_until("ready")
    numbers = iter(range(400))

    def expire(operation, request):
        if operation == "GetRecords":
            pair.original.delete(item(next(numbers)), is_expiry=True)

    pair.original.streams[-1].empty_pages_max = 0
    pair.source.before = expire
    assert pair.run(*FINISH).code == 0
    assert pair.original.items


def test_write_after_the_cutover_is_reported_and_never_copied(pair):
    pair.finish()
    pair.original.delete(item(1), is_expiry=True)
    assert pair.run(*FINISH).code == 0
    pair.original.put(item(2, 1))
    result = pair.run("--watch", "0", "--overwrite", "--json")
    events = [json.loads(line) for line in result.out.splitlines()]
    assert [one["key"] for one in events if one["event"] == "late_write"] == [{"id": {"N": "2"}}]
    assert (result.code, pair.run(*FINISH).code) == (1, 1)
    assert sorted(pair.copy.items.values(), key=str) == sorted(map(item, range(60)), key=str)
    assert_mentions(pair.run("--repair", name="compare").err, "cut over")


def test_way_back_needs_a_cutover_and_can_be_followed_by_another_move(pair):
    pair.run_until("ready")
    assert_mentions(pair.run("--overwrite", back=True).err, "opposite direction")
    assert_mentions(pair.run("--repair", name="compare").err, "being moved")
    pair.finish()
    pair.copy.put(item(1, 1), item(100))
    pair.copy.delete(item(2))
    pair.run_until("ready", back=True)
    assert_mentions(pair.run().err, "opposite direction")
    pair.finish(back=True)
    assert item(100) in pair.original.items.values()
    pair.original.put(item(1, 2))
    pair.finish()


@pytest.mark.parametrize("is_reported", [True, False])
def test_way_back_does_not_overwrite_a_late_write_unless_asked(pair, is_reported):
    pair.finish()
    pair.original.put(item(1, 1))
    if is_reported:
        assert pair.run(*FINISH).code == 1
    assert_mentions(pair.run(*FINISH, back=True).err, "written since", "--overwrite")
    assert item(1, 1) in pair.original.items.values()
    pair.finish("--overwrite", back=True)


def test_target_with_other_data_or_keys_is_refused_before_anything_changes(pair):
    pair.target.create(table("carts", "id"))
    assert pair.run("--overwrite").code == 2
    del pair.target.tables["carts"]
    pair.target.create(table("carts", "id:N")).put(item(1, 7), item(100))
    assert_mentions(pair.run().err, "--overwrite")
    assert ([*pair.target.tables], pair.original.streams) == (["carts"], [])
    assert pair.run(target=pair.source.url + "/").code == 2
    pair.finish("--overwrite")
    pair.original.put(item(1, 1))
    assert_mentions(pair.run("--from-start").err, "--overwrite")
    pair.finish("--from-start", "--overwrite")


def with_old_items(pair):
    """Give the source two indexes, a stream, a time to live, and items that fit no index."""
    del pair.source.tables["carts"]
    indexes = [index("by-email", "email"), index("by-city", "city", ProjectionType="KEYS_ONLY")]
    options = {"GlobalSecondaryIndexes": indexes, "StreamSpecification": STREAM}
    pair.original = pair.source.create(table("carts", "id:N", "email city", **options))
    pair.original.expiry = "expires"
    emails = [{"S": "a@example.org"}, {"NULL": True}, {"S": ""}, {"N": "1"}]
    pair.original.put(*(item(at, email=email) for at, email in enumerate(emails)))


def test_aws_gets_global_indexes_last_and_its_stream_only_at_the_cutover(pair):
    with_old_items(pair)
    pair.run_until("ready")
    assert (len(pair.copy.description["GlobalSecondaryIndexes"]), pair.copy.streams) == (2, [])
    pair.original.put(item(1, 1, email={"NULL": True}))
    assert_mentions(pair.run(*FINISH).err, "refuses", '{"id":{"N":"1"}}')
    pair.original.put(item(1, 2))
    pair.finish()
    assert (pair.copy.description["StreamSpecification"], pair.copy.expiry) == (STREAM, "expires")
    assert pair.run(name="compare").code == 0


def test_kvorum_stores_items_that_are_older_than_an_index(pair, node):  # noqa: F811
    with_old_items(pair)
    pair.original.put(*map(item, range(10, 500)))  # Enough for batches of more than 25 items.
    url = f"http://{node.dynamodb}"
    assert pair.run("--dry-run", target=url).code == 0
    with closing(api_at(url.rpartition(":")[2])) as api:
        assert api.list_tables()["TableNames"] == []
        result = pair.run(*FINISH, target=url)
        assert (result.code, "creating the index" in result.err) == (0, False), result
        assert api.scan(TableName="carts", IndexName="by-email")["Count"] == 1
    assert pair.run(name="compare", target=url).code == 0
    # The copier would hide a refused batch, because it then writes the items one by one.
    with closing(endpoint.Endpoint("--target", url, "aws", Event(), out)) as target:
        copy = RemoteTable(target, "carts", None)
        copy.write([*map(item, range(1000, 1100))], [], lambda: None)
        assert (copy.batch_items, len([*copy.get([{"id": {"N": "1099"}}])])) == (100, 1)


def test_plan_names_the_cost_and_the_settings_that_are_left_out(pair):
    capacity = {"ReadCapacityUnits": 8, "WriteCapacityUnits": 1}
    pair.original.description |= {"ProvisionedThroughput": capacity}
    pair.original.has_backup = True
    plan = json.loads(pair.run("--dry-run", "--json").out)
    assert plan["left_out"] == ["provisioned capacity", "point-in-time recovery"]
    assert (plan["read_units"], plan["read_units_per_second"]) == (62, 2)
    assert_mentions(pair.run("--dry-run", "--share", "50").out, "62 read units", "16 s")
    assert (pair.target.tables, pair.original.streams) == ({}, [])


def test_cutover_needs_a_backup_if_the_source_has_one(pair):
    pair.original.has_backup = True
    assert_mentions(pair.run(*FINISH).err, "--without-backup")
    pair.copy.has_backup = True
    pair.finish()


def test_throttled_move_slows_down_and_finishes(pair):
    errors = iter(["ProvisionedThroughputExceededException", "InternalServerError"])

    def fail_twice(operation, request):
        if operation == "Scan" and (name := next(errors, "")):
            raise Failure(name, "")

    pair.source.before = fail_twice
    assert "slowing down" in pair.finish().err


def test_new_process_writes_only_after_the_previous_one_has_stopped(pair, monkeypatch):
    monkeypatch.setattr(lease, "LEASE_SECONDS", 1000)
    with (
        closing(endpoint.Endpoint("--target", pair.target.url, "aws", Event(), out)) as target,
        ThreadPoolExecutor(1) as threads,
    ):
        table_setup.create_progress_table(target)
        old, new = lease.Lease(target, "carts"), lease.Lease(target, "carts")
        old.acquire()
        old.save(None)
        is_waiting = Event()
        pair.target.after = lambda operation, request: operation == "GetItem" and is_waiting.set()
        takeover = threads.submit(new.acquire)
        assert is_waiting.wait(TIMEOUT_SECONDS)
        with pytest.raises(InUse):
            old.save(None)
        assert not takeover.done()
        old.release()
        takeover.result(TIMEOUT_SECONDS)
        new.save(None)
    assert [*pair.target.tables] == [PROGRESS_TABLE]


def test_write_without_a_response_is_repeated_only_when_it_can_no_longer_be_applied(
    pair, monkeypatch
):
    monkeypatch.setattr(endpoint, "IN_DOUBT_SECONDS", 0.5)
    respond, times = pair.target.respond, []

    def lose_first_write(operation, request):
        if operation != "BatchWriteItem":
            return respond(operation, request)
        times.append(time.monotonic())
        return (504, b"<html>") if len(times) == 1 else respond(operation, request)

    monkeypatch.setattr(pair.target, "respond", lose_first_write)
    pair.target.create(table("carts", "id:N")).put(*map(item, range(1, 60)))
    assert pair.run("--repair", "--wait", "0", name="compare").code == 0
    assert times[1] - times[0] >= 0.5
