"""DynamoDB tables in kvorum's own commands and on the admin page.

Only node a has a DynamoDB port. The commands are given node b, and may use any node.
"""

import gzip
import json
from collections.abc import Iterator
from itertools import count
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import boto3
import pytest

from kvorum import Client
from kvorum.cli.backup import dynamodb_restore
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.dynamodb.native_access import run_operation
from kvorum.errors import BadRequest, NotAllowed
from kvorum.local.child_processes import free_ports
from kvorum.server.tls.certificates import new_cluster
from tests.support import leaks
from tests.support.command_line import Terminal
from tests.support.fakes import vectors
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import running_cluster
from tests.support.requirements import requires
from tests.support.waiting import wait_until

NUMBERS = count()
EVERY_TYPE = {
    "user": {"S": "zoë"},
    "at": {"N": "-1.5"},
    "state": {"S": "paid"},
    "large": {"N": "12345678901234567890123456789012345678"},
    "bytes": {"B": "AP8="},
    "sets": {"L": [{"SS": ["a"]}, {"NS": ["1"]}, {"BS": ["AA=="]}]},
    "_id": {"M": {"yes": {"BOOL": True}, "none": {"NULL": True}, "empty": {"S": ""}}},
}


def api_at(port, service="dynamodb"):
    return boto3.client(
        service,
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


@pytest.fixture(scope="module")
def port():
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def nodes(port):
    def open_port(cluster):
        cluster.processes["a"]._command += ["--dynamodb", f"127.0.0.1:{port}"]

    with running_cluster(partitions=8, admin=True, http=True, prepare=open_port) as cluster:
        leaks.spared.extend(cluster.processes.values())
        yield cluster
        for node in cluster.processes.values():
            leaks.spared.remove(node)


@pytest.fixture
def api(nodes, port) -> Iterator:
    client = api_at(port)
    yield client
    client.close()


@pytest.fixture
def terminal(nodes, capfdbinary, monkeypatch, tmp_path):
    monkeypatch.setenv("KVORUM_NODES", nodes.processes["b"].address)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    return Terminal(capfdbinary)


def create(api, **options):
    name = f"carts{next(NUMBERS)}"
    indexes = [index("by-state", "state")]
    api.create_table(**table(name, "user at:N", "state", GlobalSecondaryIndexes=indexes, **options))
    return name


def item(user, at, state="new"):
    return {"user": {"S": user}, "at": {"N": str(at)}, "state": {"S": state}}


def lines(*items):
    return "".join(json.dumps({"Item": attributes}) + "\n" for attributes in items)


def load(terminal, tmp_path, name, *items):
    (tmp_path / "items.json").write_text(lines(*items))
    assert terminal.run("import", "items.json", "-t", f"dynamodb.{name}") == 0, terminal.stderr


def in_state(api, name, state):
    condition = {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": state}]}
    response = api.query(TableName=name, IndexName="by-state", KeyConditions={"state": condition})
    return sorted(
        (attributes["user"]["S"], attributes["at"]["N"]) for attributes in response["Items"]
    )


def storage_names(nodes, name):
    with nodes.connect() as client:
        return sorted(t.name for t in client.tables() if t.name.startswith(f"dynamodb.{name}."))


def test_export_and_import_round_trip_preserves_all_items(api, terminal, tmp_path):
    first, second = create(api), create(api)
    large = [item("large", at) | {"text": {"S": "x" * 390_000}} for at in range(4)]
    items = [EVERY_TYPE, *large, *(item(f"user {at % 7}", at) for at in range(450))]
    load(terminal, tmp_path, first, *items)
    assert terminal.run("export", "out.json.gz", "-t", f"dynamodb.{first}") == 0
    assert terminal.run("import", "out.json.gz", "-t", f"dynamodb.{second}") == 0
    assert terminal.stdout == b"ok: 455 records written\n"
    assert terminal.run("export", "-t", f"dynamodb.{second}") == 0
    exported = [json.loads(line)["Item"] for line in terminal.stdout.splitlines()]
    assert sorted(map(json.dumps, exported)) == sorted(map(json.dumps, items))
    assert in_state(api, second, "paid") == [("zoë", "-1.5")]
    assert terminal.run("export", "out.csv", "-t", f"dynamodb.{second}") == 2
    assert not (tmp_path / "out.csv").exists()


def test_import_updates_indexes_and_keeps_the_last_row_for_a_duplicate_key(api, terminal, tmp_path):
    name = create(api)
    api.put_item(TableName=name, Item=item("ann", 1, "old"))
    load(terminal, tmp_path, name, item("ann", 1, "new"), item("ann", "1.0", "paid"))
    keys_by_state = [in_state(api, name, state) for state in ("old", "new", "paid")]
    assert keys_by_state == [[], [], [("ann", "1")]]


@pytest.mark.parametrize("state", [{"NULL": True}, {"S": ""}, {"N": "1"}, {"S": "x" * 3000}])
def test_import_stores_an_item_that_is_older_than_an_index_without_an_entry(
    api, terminal, tmp_path, state
):
    name, old = create(api), item("ann", 1) | {"state": state}
    api.put_item(TableName=name, Item=item("ann", 1, "new"))
    load(terminal, tmp_path, name, old, item("bob", 1, "new"))
    assert api.get_item(TableName=name, Key={"user": old["user"], "at": old["at"]})["Item"] == old
    assert in_state(api, name, "new") == [("bob", "1")]
    assert api.scan(TableName=name, IndexName="by-state")["Count"] == 1
    with pytest.raises(api.exceptions.ClientError, match="ValidationException"):
        api.put_item(TableName=name, Item=old)
    with pytest.raises(api.exceptions.ClientError, match="ValidationException"):
        api.batch_write_item(RequestItems={name: [{"PutRequest": {"Item": old}}]})


def test_import_names_an_unindexed_item_but_rejects_a_mistyped_cell(api, terminal, tmp_path):
    name = create(api)
    (tmp_path / "items.json").write_text(lines(item("ann", 1) | {"state": {"NULL": True}}))
    assert terminal.run("import", "items.json", "-t", f"dynamodb.{name}", "--json") == 0
    assert "'state'" in terminal.document()["doubts"][0]["cause"]
    (tmp_path / "items.csv").write_text("user (S),at (N),state (BOOL)\nbob,1,true\n")
    assert terminal.run("import", "items.csv", "-t", f"dynamodb.{name}") == 1
    assert api.scan(TableName=name)["Count"] == 1


def test_import_reports_invalid_items_and_writes_the_valid_ones(api, terminal, tmp_path):
    name = create(api)
    invalid = [
        {"user": {"S": "no sort key"}},
        item("ann", 2) | {"at": {"S": "text"}},
        item("ann", 3) | {"state": {"N": "one"}},
        item("ann", 4) | {"other": {"X": "1"}},
        item("ann", 5) | {"other": 5},
        item("ann", 6) | {"user": {"S": ""}},
    ]
    (tmp_path / "items.json").write_text(lines(item("ann", 1), *invalid))
    assert terminal.run("import", "items.json", "-t", f"dynamodb.{name}", "--json") == 1
    assert sorted(problem["line"] for problem in terminal.document()["problems"]) == [
        2,
        3,
        4,
        5,
        6,
        7,
    ]
    assert api.scan(TableName=name)["Items"] == [item("ann", 1)]


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(item("ann", 1) | {"n": {"N": "2"}}),
        json.dumps({"Items": [item("ann", 1) | {"n": {"N": "2"}}], "Count": 1}, indent=2),
        json.dumps({"t": [{"PutRequest": {"Item": item("ann", 1) | {"n": {"N": "2"}}}}]}),
        '[{"user": "ann", "at": 1, "state": "new", "n": 2}]',
        "user,at,state,n,empty\nann,1,new,2,\n",
    ],
    ids=["item", "scan", "batch", "plain", "csv"],
)
def test_import_reads_other_formats_as_items(api, terminal, tmp_path, text):
    name = create(api)
    (tmp_path / "items").write_text(text)
    assert terminal.run("import", "items", "-t", f"dynamodb.{name}", "--numbers", "n") == 0
    assert api.scan(TableName=name)["Items"] == [item("ann", 1) | {"n": {"N": "2"}}]


def test_import_reads_the_folder_of_an_export_only_if_it_is_complete(api, terminal, tmp_path):
    name = create(api)
    export = tmp_path / "bucket" / "AWSDynamoDB" / "01700000000000-abcdef01"
    (export / "data").mkdir(parents=True)
    (export / "manifest-summary.json").write_text('{"itemCount": 2}')
    entries = [{"dataFileS3Key": f"AWSDynamoDB/x/data/{stem}.json.gz"} for stem in "abc"]
    (export / "manifest-files.json").write_text("\n".join(map(json.dumps, entries)))
    for stem in "ab":
        (export / "data" / f"{stem}.json.gz").write_bytes(
            gzip.compress(lines(item(stem, 1)).encode())
        )
    assert terminal.run("import", "bucket", "-t", f"dynamodb.{name}") == 2
    assert "c.json.gz" in terminal.stderr
    assert api.scan(TableName=name)["Count"] == 0
    (export / "data" / "c.json.gz").write_bytes(gzip.compress(b""))
    for paths in (["bucket"], [str(export / "data")], map(str, (export / "data").iterdir())):
        assert terminal.run("import", *paths, "-t", f"dynamodb.{name}") == 0
        assert terminal.stdout == b"ok: 2 records written\n"
    assert in_state(api, name, "new") == [("a", "1"), ("b", "1")]


def test_read_commands_show_dynamodb_items(api, terminal, tmp_path):
    name = create(api)
    load(terminal, tmp_path, name, *(item("ann", at) for at in (1, 2, 10)), item("bob", 1))
    option = f"--table=dynamodb.{name}"
    assert terminal.run("get", "ann", "--sort-key", "10", option) == 0
    assert terminal.document() == item("ann", 10)
    assert terminal.run("get", "ann", "--sort-key", "3", option) == 3
    assert terminal.run("get", "ann", option) == 1
    assert "--sort-key" in terminal.stderr
    assert terminal.run("keys", option) == 0
    assert sorted(terminal.stdout.split()) == [b"ann", b"bob"]
    assert terminal.run("keys", "--prefix", "b", option) == 0
    assert terminal.stdout == b"bob\n"
    assert terminal.run("range", "ann", "--from", "1", "--to", "10.0", option) == 0
    assert [line.split(b"\t")[0] for line in terminal.stdout.splitlines()] == [b"1", b"2"]
    assert terminal.run("keys", "--table", name) == 1
    assert f"dynamodb.{name}" in terminal.stderr
    assert terminal.run("table", "create", f"dynamodb.{name}") == 1
    assert terminal.run("keys", "--table=dynamodb.missing") == 1
    assert "CreateTable" in terminal.stderr


def test_native_table_with_dynamodb_prefix_remains_usable(terminal):
    assert terminal.run("table", "create", "dynamodb.native", "--resolution", "atomic") == 0
    assert terminal.run("put", "ann", "book", "-t", "dynamodb.native") == 0
    assert terminal.run("get", "ann", "-t", "dynamodb.native") == 0
    assert terminal.stdout == b"book\n"


def test_import_obeys_the_rate_limit_of_a_table(api, terminal, tmp_path):
    name = create(api)
    assert terminal.run("table", "set", f"dynamodb.{name}", "--limit", "20/s") == 0
    assert terminal.run("table", "show", f"dynamodb.{name}", "--json") == 0
    assert terminal.document()["limits"] == {"requests": 20}
    load(terminal, tmp_path, name, *(item("ann", at) for at in range(30)))
    assert terminal.run("table", "set", f"dynamodb.{name}", "--limit", "0/s") == 0
    assert len(in_state(api, name, "new")) == 30
    assert terminal.run("table", "set", f"dynamodb.{name}", "--ttl", "5") == 2
    assert "UpdateTimeToLive" in terminal.stderr


def http_status(url, method, body=b""):
    with pytest.raises(HTTPError) as refused:
        urlopen(Request(url, body, {"Content-Type": "application/json"}, method=method))
    with refused.value as response:
        assert b"DynamoDB" in response.read()
        return response.code


def test_native_clients_cannot_change_the_tables_that_store_dynamodb_data(nodes, api, terminal):
    name = create(api)
    api.put_item(TableName=name, Item=item("ann", 1))
    node = nodes.processes["b"]
    with nodes.connect() as client:
        for storage in ["dynamodb", *storage_names(nodes, name)]:
            rows = client.table(storage)
            for change in (
                lambda: rows.put("ann", b"x"),  # noqa: B023
                lambda: rows.delete("ann", b""),  # noqa: B023
                lambda: rows.touch("ann", 1),  # noqa: B023
                lambda: rows.add("ann", 1),  # noqa: B023
                lambda: client.set_table(storage, ttl_seconds=1),  # noqa: B023
                lambda: client.drop_table(storage),  # noqa: B023
            ):
                with pytest.raises(BadRequest, match="DynamoDB"):
                    change()
            assert http_status(f"http://{node.http}/tables/{storage}/keys/a", "PUT", b"1") == 400
            assert http_status(f"http://{node.http}/tables/{storage}", "DELETE") == 400
            body = json.dumps({"table": storage, "key": "a", "value": "1"}).encode()
            assert http_status(f"http://{node.admin}/api/key", "POST", body) == 400
    assert terminal.run("put", "ann", "x", "-t", f"dynamodb.{name}") == 1
    assert "is a DynamoDB table" in terminal.stderr
    assert in_state(api, name, "new") == [("ann", "1")]
    assert terminal.run("table", "drop", f"dynamodb.{name}", "--yes") == 0
    assert name not in api.list_tables()["TableNames"]
    assert storage_names(nodes, name) == []


def test_restore_brings_back_a_deleted_table_with_its_settings(api, port, terminal, tmp_path):
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    name = create(api, StreamSpecification=stream, Tags=[{"Key": "team", "Value": "shop"}])
    expiry = {"Enabled": True, "AttributeName": "until"}
    api.update_time_to_live(TableName=name, TimeToLiveSpecification=expiry)
    # This item is older than the second index, and its attribute has the wrong type for it.
    load(terminal, tmp_path, name, item("ann", 1) | {"shop": {"N": "1"}}, item("gone", 1))
    api.update_table(
        TableName=name,
        AttributeDefinitions=[{"AttributeName": "shop", "AttributeType": "S"}],
        GlobalSecondaryIndexUpdates=[{"Create": index("by-shop", "shop")}],
    )
    api.put_item(TableName=name, Item=item("bob", 1) | {"shop": {"S": "north"}})
    api.delete_item(TableName=name, Key={"user": {"S": "gone"}, "at": {"N": "1"}})
    assert terminal.run("backup", "backups") == 0
    restore = ("restore", "backups", "--table", f"dynamodb.{name}")
    assert terminal.run(*restore) == 2
    assert "--as" in terminal.stderr
    assert terminal.run(*restore, "--as", f"dynamodb.{name}-old") == 0
    api.delete_table(TableName=name)
    assert terminal.run("restore", "backups", "--table", name) == 0
    assert terminal.stdout == f"ok: 2 records in dynamodb.{name}\n".encode()
    for restored in (name, f"{name}-old"):
        assert in_state(api, restored, "new") == [("ann", "1"), ("bob", "1")]
        assert api.scan(TableName=restored, IndexName="by-shop")["Count"] == 1
        described = api.describe_table(TableName=restored)["Table"]
        assert described["StreamSpecification"] == stream
        assert api.list_tags_of_resource(ResourceArn=described["TableArn"])["Tags"]
        ttl_description = api.describe_time_to_live(TableName=restored)["TimeToLiveDescription"]
        assert ttl_description == {"TimeToLiveStatus": "ENABLED", "AttributeName": "until"}
    api.put_item(TableName=f"{name}-old", Item=item("later", 1))
    streams, arn = api_at(port, "dynamodbstreams"), described["LatestStreamArn"]
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    position = streams.get_shard_iterator(
        StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
    )["ShardIterator"]
    wait_until(lambda: streams.get_records(ShardIterator=position)["Records"], "no records")
    records = streams.get_records(ShardIterator=position)["Records"]
    streams.close()
    assert [record["dynamodb"]["Keys"]["user"]["S"] for record in records] == ["later"]


def test_interrupted_restore_is_invisible_and_can_be_repeated_or_dropped(
    nodes, api, terminal, tmp_path, monkeypatch
):
    name = create(api)
    load(terminal, tmp_path, name, item("ann", 1))
    assert terminal.run("backup", "backups") == 0
    restore = ("restore", "backups", "--table", f"dynamodb.{name}", "--as")

    def interrupted(client, operation, request, writes):
        if operation == "FinishRestore":
            raise KeyboardInterrupt
        return run_operation(client, operation, request, writes)

    with monkeypatch.context() as patch:
        patch.setattr(dynamodb_restore, "run_operation", interrupted)
        assert [terminal.run(*restore, table_name) for table_name in ("repeated", "dropped")] == [
            130,
            130,
        ]
    assert not {"repeated", "dropped"} & set(api.list_tables()["TableNames"])
    assert terminal.run(*restore, "repeated") == 0
    assert in_state(api, "repeated", "new") == [("ann", "1")]
    assert len(storage_names(nodes, "repeated")) == 2
    leftovers = storage_names(nodes, "dropped")
    assert [terminal.run("table", "drop", table_name, "--yes") for table_name in leftovers] == [
        0,
        0,
    ]


def test_full_restore_resumes_and_gives_dynamodb_tables_their_ids_and_active_indexes(
    api, terminal, tmp_path, monkeypatch
):
    def interrupted(client, operation, request, writes=False):
        if (operation, request["TableName"]) == ("FinishRestore", max(names)):
            raise KeyboardInterrupt
        return run_operation(client, operation, request, writes)

    monkeypatch.setattr(dynamodb_restore, "PASSES_MAX", 1)
    names = [create(api), create(api)]
    for name in names:
        load(terminal, tmp_path, name, item(name, 1))
    assert terminal.run("backup", "backups") == 0
    with running_cluster(1, partitions=4, dynamodb=True) as new:
        with monkeypatch.context() as patch:
            patch.setattr(dynamodb_restore, "run_operation", interrupted)
            assert terminal.run("restore", "backups", "--nodes", new.addresses[0]) == 130
        assert terminal.run("restore", "backups", "--nodes", new.addresses[0]) == 0
        other = api_at(new.processes["a"].dynamodb.port)
        for name in names:
            before, after = [each.describe_table(TableName=name)["Table"] for each in (api, other)]
            assert after["TableId"] == before["TableId"]
            assert after["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE"
            assert in_state(other, name, "new") == [(name, "1")]
        other.close()


def test_one_table_is_restored_into_a_new_cluster_with_its_limit(api, terminal, tmp_path):
    name = f"dynamodb.{create(api)}"
    load(terminal, tmp_path, name.removeprefix("dynamodb."), item("ann", 1))
    assert terminal.run("table", "set", name, "--limit", "500/s") == 0
    assert terminal.run("backup", "backups") == 0
    with running_cluster(1, partitions=4) as new:
        nodes = f"--nodes={new.addresses[0]}"
        assert terminal.run("restore", "backups", "--table", name, nodes) == 0
        assert terminal.run("export", "--table", name, nodes) == 0
        assert terminal.document() == {"Item": item("ann", 1)}
        assert terminal.run("table", "show", name, "--json", nodes) == 0
        assert terminal.document()["limits"] == {"requests": 500}


def test_import_restore_and_admin_api_cover_a_vector_index(nodes, api, terminal, tmp_path):
    def nearest(name):
        request = vectors.search_request((0, 0), 2, "kind = :k", k="x", TableName=name)
        return vectors.found(api.search_vectors(**request))

    definition = vectors.vector_index(filters="kind")
    api.create_table(**table("docs", "id"))
    # This item is older than the index, and its vector does not fit it.
    load(terminal, tmp_path, "docs", vectors.item("short", (0,), kind="x"))
    api.update_table(
        TableName="docs",
        AttributeDefinitions=[{"AttributeName": "kind", "AttributeType": "S"}],
        VectorIndexUpdates=[{"Create": definition}],
    )
    load(terminal, tmp_path, "docs", *(vectors.item(str(n), (n, 0), kind="x") for n in (3, 1, 2)))
    attribute = definition["VectorAttribute"]["AttributeName"]
    (tmp_path / "bad.json").write_text(lines({"id": "bad", attribute: [1, 2, 3]}))
    assert terminal.run("import", "bad.json", "-t", "dynamodb.docs") != 0
    assert "Expected: 2, Actual: 3" in terminal.stderr
    assert nearest("docs") == [("1", 1), ("2", 2)]
    assert terminal.run("backup", "backups") == 0
    restore = ("restore", "backups", "--table", "dynamodb.docs", "--as", "dynamodb.docs-old")
    assert terminal.run(*restore) == 0
    assert terminal.stdout == b"ok: 4 records in dynamodb.docs-old\n"
    assert nearest("docs-old") == nearest("docs")

    before, after = (json.dumps(vectors.item("3", (x, 0), kind="x")) for x in (3, 0.5))
    edit = json.dumps({"table": "dynamodb.docs", "before": before, "after": after}).encode()
    url = f"http://{nodes.processes['b'].admin}/api/item"
    urlopen(Request(url, edit, {"Content-Type": "application/json"})).close()
    assert nearest("docs") == [("3", 0.5), ("1", 1)]


def test_admin_api_shows_items_under_the_name_of_their_table(nodes, api, terminal, tmp_path):
    name = create(api)
    load(terminal, tmp_path, name, *(item("ann", at) for at in (1, 2, 10)))

    def get(path, **query):
        with urlopen(f"http://{nodes.processes['b'].admin}/api/{path}?{urlencode(query)}") as page:
            return json.load(page)

    table_name = f"dynamodb.{name}"
    assert table_name in [listed["name"] for listed in get("tables")]
    assert get("keys", table=table_name) == {
        "keys": [{"key": {"text": "ann"}, "records": 3}],
        "after": None,
    }
    page = get("records", table=table_name, key="ann", limit=1, start="1\0")
    (record,) = page["records"]
    assert (record["sort_key"], record["read_only"], page["more"]) == ({"text": "2"}, True, True)
    assert json.loads(record["values"][0]["value"]["text"]) == item("ann", 2)


@requires("chromium")
def test_admin_page_shows_dynamodb_items_in_a_grid(nodes, api):
    name = create(api)
    # The second item is too large to be returned as raw JSON.
    large = {"note": {"S": "<b>" + "x" * 5000}, "tags": {"L": [{"N": "1"}, {"S": "vip"}]}}
    api.put_item(TableName=name, Item=item("ann", 1))
    api.put_item(TableName=name, Item=item("ann", 2) | large)
    with open_browser(1280, 900) as browser:
        browser.get(f"http://{nodes.processes['b'].admin}/browse?table=dynamodb.{name}&key=ann")
        browser.wait_for_text("#records-status", "2 items")
        assert browser.texts("#item-grid th") == ["user", "at", "state", "note", "tags"]
        values = ["ann", "1", "new", "ann", "2", "new", "<b>" + "x" * 497, '[1, "vip"]']
        assert browser.texts("#item-grid .value") == values
        assert "truncated" in browser.text("#item-grid")
        browser.save_screenshot("dynamodb-items")
        assert browser.find_all("#records button") == []
        assert not browser.find("#add").is_displayed()
        assert f"dynamodb.{name}." not in browser.text("#table")

        browser.get(f"http://{nodes.processes['b'].admin}/")
        browser.wait_for_text("#tables", "DynamoDB table; 1 index")
        names = browser.texts("#tables a")
        assert [shown for shown in names if f"{name}." in f"{shown}."] == [f"dynamodb.{name}"]
        assert "dynamodb" not in names
        assert browser.console_messages() == []


def test_commands_enforce_user_permissions_and_need_no_dynamodb_port(terminal, tmp_path):
    file = tmp_path / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    (tmp_path / "items.json").write_text(lines({"id": {"S": "ann"}}))
    with running_cluster(1, partitions=4, secure=str(file)) as cluster, cluster.connect() as owner:
        for name in ("carts", "secret"):
            run_operation(owner, "CreateTable", table(name, "id"), writes=True)
        commands = {
            "read": [("export",), ("keys",)],
            "write": [("import", "items.json"), ("get", "ann")],
        }
        for level in ("read", "write", "admin"):
            user = owner.change_user(level, "add", rights={"dynamodb.carts": level})
            ca = b"".join(read_ca(str(file)))
            nodes = "--nodes=" + format_connection_url(
                cluster.addresses[0], ca, f"{level}.1", user.key
            )
            for words in [*commands["read"], *commands["write"]]:
                is_allowed = level != "read" or words in commands["read"]
                assert (terminal.run(*words, "-t", "dynamodb.carts", nodes) == 0) == is_allowed
                assert terminal.run(*words, "-t", "dynamodb.secret", nodes) == 1
                assert "not allowed to read dynamodb.secret" in terminal.stderr
            code = terminal.run("table", "set", "dynamodb.carts", "--limit=99/s", nodes)
            assert (code == 0) == (level == "admin")
            with Client(nodes.removeprefix("--nodes=")) as client:
                for operation in ("Scan", "DescribeKeys", "LoadItems", "ConfigureStorage"):
                    with pytest.raises(NotAllowed):
                        run_operation(client, operation, {"TableName": "secret"})
                description = {"name": "x", "id": "", "created": 0, "definitions": {}, "keys": []}
                restoring = {"description": description, "token": ""}
                for operation in ("BeginRestore", "LoadItems", "FinishRestore"):
                    with pytest.raises(NotAllowed):
                        run_operation(
                            client, operation, {"TableName": "new", "Restoring": restoring}
                        )
