"""``kvorum import`` with a full export and the incremental exports that follow it."""

import json
import shutil
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from kvorum.importer.dynamodb_items import ItemWriter
from tests.cluster.dynamodb.test_tools import api_at
from tests.support import leaks
from tests.support.command_line import kvorum
from tests.support.fakes.dynamodb import index, table
from tests.support.mentions import assert_mentions
from tests.support.migration.exports import TABLE_ID, full_export, incremental_export
from tests.support.processes.cluster import running_cluster

NUMBERS = count()
START = 1_893_456_000  # 2030-01-01T00:00:00Z
HOUR = 3600


def key(name):
    return {"id": {"S": name}}


def item(name, state):
    return key(name) | {"state": {"S": state}}


def period(name, first, last, changes=(), **summary):
    return incremental_export(name, changes, START + first * HOUR, START + last * HOUR, **summary)


# The names are not in the order of the periods.
FULL = full_export("c", [item(name, "full") for name in "abcd"], START)
FIRST = period(
    "b",
    0,
    1,
    [
        (key("a"), item("a", "full"), None),
        (key("b"), item("b", "full"), item("b", "first")),
        (key("e"), None, item("e", "first")),
    ],
    view="NEW_AND_OLD_IMAGES",
)
SECOND = period(
    "a",
    1,
    2,
    [(key("a"), None, item("a", "second")), (key("e"), None, None), (key("c"), None, None)],
)
AFTER_FIRST = {"b": "first", "c": "full", "d": "full", "e": "first"}
AFTER_SECOND = {"a": "second", "b": "first", "d": "full"}


@pytest.fixture(scope="module")
def node():
    with running_cluster(1, partitions=4, dynamodb=True) as cluster:
        leaks.spared.append(node := cluster.processes["a"])
        yield node
        leaks.spared.remove(node)


class Target:
    def __init__(self, api):
        self.api, self.name = api, f"carts{next(NUMBERS)}"
        indexes = [index("by-state", "state")]
        created = api.create_table(
            **table(self.name, "id", "state", GlobalSecondaryIndexes=indexes)
        )
        self.arn = created["TableDescription"]["TableArn"]

    def load(self, *exports, names=("exports",)):
        """Import only these exports, as if on another machine than before."""
        shutil.rmtree("exports", ignore_errors=True)
        for export in exports:
            for name, data in export.items():
                if data is not None:
                    Path("exports", name).parent.mkdir(parents=True, exist_ok=True)
                    Path("exports", name).write_bytes(data)
        return kvorum("import", *names, "--table", f"dynamodb.{self.name}", "--json")

    def states(self):
        items, indexed = (
            {one["id"]["S"]: one["state"]["S"] for one in self.api.scan(**request)["Items"]}
            for request in (
                {"TableName": self.name},
                {"TableName": self.name, "IndexName": "by-state"},
            )
        )
        assert items == indexed
        return items

    def tags(self):
        tags = self.api.list_tags_of_resource(ResourceArn=self.arn)["Tags"]
        return {tag["Key"]: tag["Value"] for tag in tags}


@pytest.fixture
def target(node, monkeypatch, tmp_path):
    monkeypatch.setenv("KVORUM_NODES", node.address)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    with closing(api_at(str(node.dynamodb).rpartition(":")[2])) as api:
        yield Target(api)


@pytest.mark.parametrize(
    "names",
    [["exports"], [f"exports/AWSDynamoDB/{name}" for name in ("a", "b", "c", "data", "empty")]],
)
def test_exports_are_applied_in_the_order_of_their_periods(target, names):
    result = target.load(FULL, FIRST, SECOND, period("empty", 2, 3), names=names)
    report = json.loads(result.out)
    assert (result.code, report["written"], report["deleted"], report["replaced"]) == (0, 7, 3, 0)
    assert (report["imported_until"], report["doubts"]) == ("2030-01-01T03:00:00Z", [])
    assert target.states() == AFTER_SECOND
    # Later releases must be able to continue from these tags.
    assert target.tags() == {
        "kvorum:import-source": TABLE_ID,
        "kvorum:imported-until": "2030-01-01T03:00:00Z",
        "kvorum:importing-until": "2030-01-01T03:00:00Z",
    }


def test_later_run_continues_and_never_applies_an_earlier_export_again(target):
    assert target.load(FULL, FIRST).code == 0
    assert target.states() == AFTER_FIRST
    assert target.load(SECOND).code == 0
    for earlier in ([FULL], [FIRST], [FULL, FIRST, SECOND]):
        assert json.loads(target.load(*earlier).out)["written"] == 0
        assert target.states() == AFTER_SECOND


def test_full_export_alone_sets_no_tag_but_its_time_can_be_set_by_hand(target):
    assert "deleted" not in json.loads(target.load(FULL).out)
    assert target.tags() == {}
    assert_mentions(target.load(FIRST).err, "full export", "kvorum:imported-until")
    for time, code in (("yesterday", 2), ("2030-01-01T01:00:00+01:00", 0)):
        tag = {"Key": "kvorum:imported-until", "Value": time}
        target.api.tag_resource(ResourceArn=target.arn, Tags=[tag])
        assert target.load(FIRST).code == code
    assert target.states() == AFTER_FIRST


@pytest.mark.parametrize("time", [START, "2030-01-01T00:00:00"])
def test_only_incremental_exports_need_the_time_of_the_full_export(target, time):
    full = full_export("c", [item("a", "full")], START, exportTime=time)
    assert_mentions(target.load(full, FIRST).err, "manifest-summary.json", "time")
    assert (target.load(full).code, target.states()) == (0, {"a": "full"})


def test_first_period_may_begin_at_the_whole_second_of_the_full_export(target):
    full = full_export("c", [item(name, "full") for name in "abcd"], START + 0.622)
    assert target.load(full, FIRST).code == 0
    assert target.states() == AFTER_FIRST


THIRD = period("third", 2, 3, [(key("d"), None, None)])
DATA, SUMMARY = "AWSDynamoDB/data/third-0.json.gz", "AWSDynamoDB/third/manifest-summary.json"


@pytest.mark.parametrize(
    ("export", "named"),
    [
        (period("late", 2.5, 3), "gap"),
        (period("early", 1.5, 3), "overlap"),
        (period("other", 2, 3, tableId="another"), TABLE_ID),
        (period("ion", 2, 3, outputFormat="ION"), "DYNAMODB_JSON"),
        (full_export("newer", [], START + 3 * HOUR), "full export"),
        (THIRD | {DATA: None}, "third-0.json.gz"),
        (THIRD | {DATA: THIRD[DATA][:-5]}, "md5Checksum"),
        (THIRD | {SUMMARY: None}, "manifest-summary.json"),
        (THIRD | {SUMMARY: THIRD[SUMMARY][:-9]}, "manifest-summary.json"),
        (THIRD | {"AWSDynamoDB/third/manifest-files.json": None}, "manifest-files.json"),
        (period("short", 2, 3, itemCount=1), "manifest-summary.json"),
    ],
)
def test_newer_unusable_export_is_named_and_fails_the_import_after_the_chain(target, export, named):
    assert target.load(FULL, FIRST).code == 0
    result = target.load(SECOND, export)
    report = json.loads(result.out)
    (left_out,) = report["exports_left_out"]
    assert (result.code, report["outcome"], left_out["newer"]) == (1, "partial", True)
    assert named in left_out["cause"]
    tags = target.tags()
    assert tags["kvorum:imported-until"] == "2030-01-01T02:00:00Z"
    result = target.load(SECOND, export)
    assert (result.code, named in result.err) == (2, True), result.err
    assert (target.states(), target.tags()) == (AFTER_SECOND, tags)


@pytest.mark.parametrize(
    "export",
    [
        {"AWSDynamoDB/0-failed/_started": b""},
        period("0-late", 1.2, 1.8, [(key("b"), None, None)]),
        period("0-dead-end", 1, 1.5, [(key("b"), None, None)]),
        period("0-damaged", 0, 2) | {"AWSDynamoDB/data/0-damaged-0.json.gz": None},
        full_export("0-older", [item("x", "older")], START - HOUR),
    ],
)
def test_older_unusable_export_is_named_and_does_not_fail_the_import(target, export):
    result = target.load(FULL, FIRST, SECOND, export)
    (left_out,) = json.loads(result.out)["exports_left_out"]
    assert (result.code, "/0-" in left_out["folder"], left_out["newer"]) == (0, True, False)
    assert target.states() == AFTER_SECOND
    assert target.load(FULL, FIRST, SECOND, export).code == 0


@pytest.mark.parametrize("options", [[], ["--from-start"]])
def test_chain_is_not_begun_on_the_items_of_another_full_export(target, options):
    older, names = (
        full_export("0-older", [item("x", "deleted")], START - HOUR),
        ["exports", *options],
    )
    assert target.load(older).code == 0
    result = target.load(older, FULL, FIRST, names=names)
    assert_mentions(result.err, "0-older", "empty", "kvorum:imported-until")
    assert (result.code, target.states(), target.tags()) == (2, {"x": "deleted"}, {})
    target.api.delete_item(TableName=target.name, Key=key("x"))
    assert (target.load(older, FULL, FIRST, names=names).code, target.states()) == (0, AFTER_FIRST)


def test_running_export_fails_the_import_of_a_full_export_even_with_incomplete(target):
    result = target.load(FULL, {"AWSDynamoDB/d/_started": b""}, names=["exports", "--incomplete"])
    assert (result.code, len(target.states())) == (1, 4)
    assert "running" in result.out


def test_from_start_applies_the_whole_chain_again(target):
    again = ["exports", "--from-start"]
    assert target.load(FULL, FIRST, SECOND).code == 0
    target.api.delete_item(TableName=target.name, Key=key("d"))
    assert json.loads(target.load(FULL, FIRST, SECOND, names=again).out)["written"] == 7
    assert target.states() == AFTER_SECOND
    # A shorter chain would keep the items of the later period.
    assert_mentions(target.load(FULL, FIRST, names=again).err, "2030-01-01T02:00:00Z", "empty")
    for name in AFTER_SECOND:
        target.api.delete_item(TableName=target.name, Key=key(name))
    assert (target.load(FULL, FIRST, names=again).code, target.states()) == (0, AFTER_FIRST)
    assert (target.load(SECOND).code, target.states()) == (0, AFTER_SECOND)


def test_gap_between_runs_is_refused_and_can_be_filled(target):
    assert target.load(FULL, FIRST).code == 0
    assert_mentions(target.load(THIRD).err, "gap", "2030-01-01T01:00:00Z")
    assert target.load(THIRD, SECOND).code == 0
    assert target.states() == {"a": "second", "b": "first"}


def interrupt_after(monkeypatch, steps):
    write, calls = ItemWriter.write, count(1)

    def interrupted(self, rows):
        has_more = write(self, rows)
        if next(calls) == steps:
            raise KeyboardInterrupt
        return has_more

    monkeypatch.setattr(ItemWriter, "write", interrupted)


@pytest.mark.parametrize("keeps_progress", [True, False])
@pytest.mark.parametrize("steps", [1, 6, 7, 10, 13, 18])
def test_interrupted_import_can_be_repeated(target, monkeypatch, steps, keeps_progress):
    interrupt_after(monkeypatch, steps)
    assert target.load(FULL, FIRST, SECOND).code == 130
    if not keeps_progress:
        shutil.rmtree("state", ignore_errors=True)
    assert target.load(FULL, FIRST, SECOND).code == 0
    assert target.states() == AFTER_SECOND


def test_interrupted_export_cannot_be_replaced_by_one_with_another_end(target, monkeypatch):
    assert target.load(FULL, FIRST).code == 0
    interrupt_after(monkeypatch, 1)
    assert target.load(SECOND).code == 130
    assert_mentions(target.load(period("longer", 1, 3)).err, "2030-01-01T02:00:00Z", "completed")


def test_rejected_row_keeps_its_period_open_and_stops_the_later_ones(target):
    invalid = period("a", 1, 2, [(key("x"), None, key("x") | {"state": {"N": "one"}})])
    result = target.load(FULL, FIRST, invalid, THIRD)
    assert (result.code, json.loads(result.out)["imported_until"]) == (1, "2030-01-01T01:00:00Z")
    assert target.states() == AFTER_FIRST


def test_incremental_export_needs_its_manifests_and_a_dynamodb_table(target):
    assert target.load(FIRST, names=["exports/AWSDynamoDB/data"]).code == 1
    assert target.states() == {}
    assert_mentions(kvorum("import", "exports", "--key", "id").err, "incremental", "DynamoDB table")
