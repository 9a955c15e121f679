"""``kvorum dynamodb compare`` between two tables of a real node.

``KVORUM_TEST_ITEMS`` sets the number of items among which differences are planted.
"""

import json
import os
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count
from threading import Event

import pytest

from kvorum.cli.framework.output import out
from kvorum.dynamodb.move import comparison as items
from kvorum.dynamodb.move.remote import table as remote_table
from kvorum.dynamodb.move.remote.endpoint import Endpoint
from kvorum.dynamodb.move.remote.table import RemoteTable
from tests.cluster.dynamodb.test_incremental_import import node  # noqa: F401
from tests.cluster.dynamodb.test_tools import api_at
from tests.support.command_line import kvorum
from tests.support.fakes.dynamodb import index, table
from tests.support.mentions import assert_mentions
from tests.support.migration.profiles import use_profiles
from tests.support.processes.cluster import running_cluster

ITEMS = int(os.environ.get("KVORUM_TEST_ITEMS", "1200"))
NUMBERS = count()


def key(number):
    return {"id": {"B": b"\xff%d" % (number % 7)}, "at": {"N": str(number)}}


def item(number, **attributes):
    return key(number) | {"n": {"N": "1"}, "tags": {"SS": ["a", "b"]}} | attributes


class Pair:
    """A source and a target, each with an index and a time to live."""

    def __init__(self, api):
        self.api, self.url = api, api.meta.endpoint_url
        self.source, self.target = self.create(), self.create()

    def create(self, key="id:B at:N", indexes=None, expiry="expires"):
        name, indexes = f"table{next(NUMBERS)}", indexes or [index("by-state", "state")]
        self.api.create_table(**table(name, key, "state", GlobalSecondaryIndexes=indexes))
        if expiry:
            specification = {"Enabled": True, "AttributeName": expiry}
            self.api.update_time_to_live(TableName=name, TimeToLiveSpecification=specification)
        return name

    def put(self, name, *items):
        for start in range(0, len(items), 25):
            puts = [{"PutRequest": {"Item": one}} for one in items[start : start + 25]]
            assert not self.api.batch_write_item(RequestItems={name: puts})["UnprocessedItems"]

    def run(self, *options):
        ends = (
            f"--source {self.url} --source-profile aws --target {self.url} --target-profile other"
        )
        defaults = f"--target-table {self.target} --wait 0 --share 100"
        return kvorum("dynamodb", "compare", self.source, *f"{ends} {defaults}".split(), *options)

    def compare(self, *options):
        """Return the findings and the summary, after checking the exit code."""
        result = self.run("--json", *options)
        *findings, summary = map(json.loads, result.out.splitlines())
        assert result.code == (summary["outcome"] != "equal")
        return findings, summary


@pytest.fixture
def pair(node, tmp_path, monkeypatch):  # noqa: F811
    use_profiles(tmp_path, monkeypatch)
    with closing(api_at(str(node.dynamodb).rpartition(":")[2])) as api:
        yield Pair(api)


def kinds(findings):
    return {int(one["key"]["at"]["N"]): (one["kind"], *one["attributes"]) for one in findings}


@pytest.mark.timeout(120 + ITEMS // 20)
def test_one_planted_difference_of_each_kind_is_found(pair):
    pair.target = pair.create(expiry="")
    pair.put(pair.source, *map(item, range(1, ITEMS + 1)))
    pair.put(pair.target, *map(item, range(2, ITEMS + 1)))
    now = int(time.time())
    planted = {
        2: (item(2, n={"N": "1.0000000000000000000000000000000000001"}), ("different", "n")),
        3: (item(3, n={"S": "1"}), ("different", "n")),
        4: (item(4, tags={"SS": ["a"]}), ("different", "tags")),
        5: (item(5, more={"NULL": True}), ("different", "more")),
        6: (key(6), ("different", "n", "tags")),
        -1: (item(-1), ("extra",)),
        -2: (item(-2, expires={"N": str(now - 60)}), ("expired",)),
        -3: (item(-3, expires={"N": str(now + 86_400)}), ("extra",)),
        -4: (item(-4, expires={"N": "5"}), ("extra",)),  # DynamoDB ignores such an old time.
    }
    pair.put(pair.target, *(one for one, _ in planted.values()))
    (definition, *findings), summary = pair.compare()
    assert (definition["part"], definition["target"]) == ("time to live", None)
    assert kinds(findings) == {1: ("missing",)} | {at: kind for at, (_, kind) in planted.items()}
    assert summary == {
        "outcome": "different",
        "complete": True,
        "scanned": {"source": ITEMS, "target": ITEMS + 3},
        "definition": 1,
        "missing": 1,
        "extra": 3,
        "different": 5,
        "expired": 1,
        "changing": 0,
    }


def test_definitions_are_compared_and_other_keys_end_the_comparison(pair):
    pair.put(pair.source, item(1))
    indexes = [index("by-state", "state", ProjectionType="KEYS_ONLY"), index("other", "state")]
    pair.target = pair.create("id:B at:S", indexes)
    findings, summary = pair.compare()
    assert [one["part"] for one in findings] == [
        "key",
        "global index by-state",
        "global index other",
    ]
    assert not summary["complete"]


def before_each_read(monkeypatch, name, action):
    get = RemoteTable.get

    def get_after_action(self, *arguments):
        if self.description["TableName"] == name:
            action()
        return get(self, *arguments)

    monkeypatch.setattr(RemoteTable, "get", get_after_action)


def test_changes_that_reach_the_target_late_are_no_differences(pair, monkeypatch):
    pair.put(pair.source, item(1, n={"N": "2"}), item(2))
    pair.put(pair.target, item(1), item(3))
    late = {
        3: lambda: pair.put(pair.target, item(1, n={"N": "2"}), item(2)),
        6: lambda: pair.api.delete_item(TableName=pair.target, Key=key(3)),
    }
    reads = count(1)
    before_each_read(monkeypatch, pair.target, lambda: late.pop(next(reads), list)())
    assert (pair.compare("--wait", "100")[1]["outcome"], late) == ("equal", {})


@pytest.mark.parametrize(
    ("lag", "wait", "outcome"), [(1, 100, "equal"), (1000, 3, "changing"), (None, 1, "different")]
)
def test_item_that_never_rests_differs_only_if_the_target_does_not_follow(
    pair, monkeypatch, lag, wait, outcome
):
    versions = count(2)

    def write():
        version = next(versions)
        pair.put(pair.source, item(1, n={"N": str(version)}))
        if lag:
            pair.put(pair.target, item(1, n={"N": str(version - lag)}))

    pair.put(pair.target, item(1))
    write()
    before_each_read(monkeypatch, pair.source, write)
    assert pair.compare("--wait", str(wait))[1]["outcome"] == outcome
    assert pair.run("--wait", str(wait), "--incomplete").code == (outcome == "different")


def test_differences_are_reported_during_the_scan_up_to_the_limit(pair, monkeypatch):
    monkeypatch.setattr(items, "SUSPECTS_MAX", 10)
    monkeypatch.setattr(remote_table, "SCAN_ITEMS_MAX", 10)
    pair.put(pair.source, *map(item, range(120)))
    findings, summary = pair.compare("--limit", "5")
    # The pages grow, and have 1, 4 and 10 items.
    assert (len(findings), summary["scanned"]["source"], summary["complete"]) == (5, 15, False)
    assert len(kinds(pair.compare("--limit", "0")[0])) == 120
    text = pair.run("--limit", "1").out
    assert_mentions(text, "missing in the target", '"at"', "1 difference", "15 in the source")
    assert "0 in the target" not in text


def test_comparison_takes_only_a_share_of_enforced_read_units(pair, monkeypatch):
    for name in (pair.source, pair.target):
        pair.put(name, *(item(number, text={"S": "x" * 39_000}) for number in range(6)))
    capacity = {"ProvisionedThroughput": {"ReadCapacityUnits": 200, "WriteCapacityUnits": 1}}
    pair.api.update_table(
        TableName=pair.source,
        BillingMode="PROVISIONED",
        GlobalSecondaryIndexUpdates=[{"Update": {"IndexName": "by-state"} | capacity}],
        **capacity,
    )
    # A cluster only stores the capacity, so a small one must not make its comparison take hours.
    assert pair.run("--share", "25").err.count("3,000 read units per second") == 2
    monkeypatch.setattr(Endpoint, "enforces_capacity", True)
    began = time.monotonic()
    result = pair.run("--share", "25")
    assert "the tables are equal" in result.out
    # Each item is read twice for over 9 units. Only the last request is not waited for.
    assert time.monotonic() - began >= (2 * 6 * 9 - 50) / 50
    assert_mentions(result.err, "50 read units per second")


def test_repair_makes_the_items_equal_beyond_the_limit(pair):
    pair.put(pair.source, *map(item, range(130)))
    pair.put(pair.target, item(1, n={"N": "2"}), item(2), item(-1))
    result = pair.run("--repair", "--json")
    summary = json.loads(result.out.splitlines()[-1])
    assert (result.code, summary["outcome"], summary["repaired"]) == (0, "repaired", 130)
    assert pair.compare()[1]["outcome"] == "equal"


def test_one_side_can_use_the_credentials_of_the_environment(pair, monkeypatch):
    ends = f"--source {pair.url} --target {pair.url} --target-table {pair.target}"
    words = ["dynamodb", "compare", pair.source, *ends.split(), "--machine-credentials", "source"]
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    assert_mentions(kvorum(*words, "--target-profile", "other").err, "no credentials")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "any")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "any")
    assert kvorum(*words, "--target-profile", "other").code == 0
    assert_mentions(kvorum(*words).err, "--target-profile")


class InstanceRole(BaseHTTPRequestHandler):
    """A metadata service with one role."""

    def do_GET(self):
        keys = {"AccessKeyId": "role", "SecretAccessKey": "any", "Token": "any", "Code": "Success"}
        role = json.dumps(keys | {"Expiration": "2100-01-01T00:00:00Z"})
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write((role if self.path.endswith("/mover") else "mover").encode())

    def do_PUT(self):
        self.do_GET()


def test_instance_role_is_used_only_for_the_side_that_asks_for_it(pair, monkeypatch):
    with HTTPServer(("127.0.0.1", 0), InstanceRole) as service, ThreadPoolExecutor(1) as threads:
        threads.submit(service.serve_forever, 0.02)
        url = f"http://127.0.0.1:{service.server_port}"
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "false")
        monkeypatch.setenv("AWS_METADATA_SERVICE_TIMEOUT", "100")
        monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
        role = ("--source-profile", "", "--machine-credentials", "source")
        try:
            assert pair.run(*role).code == 0
            assert_mentions(pair.run(*role, "--target-profile", "empty").err, "no credentials")
        finally:
            service.shutdown()


def test_unprocessed_keys_are_read_again_and_are_not_missing(pair, monkeypatch):
    for name in (pair.source, pair.target):  # One response cannot hold more than 16 MB.
        for number in range(45):
            pair.put(name, item(number, text={"S": "x" * 400_000}))
    keys = [*map(key, range(45))]
    assert pair.api.batch_get_item(RequestItems={pair.target: {"Keys": keys}})["UnprocessedKeys"]
    keys = [one | {"id": {"B": b64encode(one["id"]["B"]).decode()}} for one in keys]
    monkeypatch.setattr(remote_table._RequestSize, "items", lambda self, rate, limit: limit)
    with closing(Endpoint("--target", pair.url, "aws", Event(), out)) as endpoint:
        assert len(list(RemoteTable(endpoint, pair.target, None).get(keys))) == 45


@pytest.mark.parametrize(
    ("options", "code", "named"),
    [
        ("--target-profile unknown", 2, "unknown"),
        ("--source-profile empty", 2, "no credentials"),
        ("--target localhost", 2, "--target"),
        ("--target-table missing", 2, "ResourceNotFoundException"),
        ("--target-table {source}", 2, "same table"),
    ],
)
def test_wrong_argument_is_named(pair, monkeypatch, options, code, named):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "not of a profile")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "any")
    result = pair.run(*options.format(source=pair.source).split())
    assert (result.code, named in result.err) == (code, True), result.err


def test_table_is_not_reported_as_equal_to_itself_at_another_url(pair):
    options = "--target-table", pair.source, "--target", f"{pair.url}/"
    assert pair.compare(*options)[1]["outcome"] == "same_id"
    result = pair.run(*options)
    assert "equal" not in result.out
    assert_mentions(result.err, "same id", "--target")
    assert pair.compare(*options, "--allow-same-id")[1]["outcome"] == "equal"


def test_untrusted_certificate_is_reported_with_its_fix(pair, tmp_path):
    file = str(tmp_path / "cluster.pem")
    assert kvorum("secure", "init", file).code == 0
    with running_cluster(1, partitions=4, dynamodb=True, secure=file) as cluster:
        result = pair.run("--target", f"https://{cluster.processes['a'].dynamodb}")
    assert (result.code, "CERTIFICATE_VERIFY_FAILED" in result.err) == (2, False)
    assert_mentions(result.err, "certificate", "ca_bundle", "kvorum secure ca")


def test_missing_boto3_is_reported_with_its_extra(pair, monkeypatch):
    monkeypatch.setattr("kvorum.cli.dynamodb.endpoint_options.find_spec", lambda name: None)
    assert_mentions(pair.run().err, "boto3", "[compare]")
