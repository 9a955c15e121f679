"""The steps that users take. As a program, this prints one line of JSON for each selected step.

The steps of a journey share a cluster and run in the order of this file. None depends on another.
"""

import json
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from benchmarks.everyday.servers import (
    DYNAMODB_PORT_OFFSET,
    LARGE_KEY_RECORDS,
    SMALL_TABLE_RECORDS,
    VALUE,
    DynamoDb,
    Servers,
    item,
    item_key,
    key,
)
from benchmarks.everyday.session import HOST, Session
from benchmarks.harness.stalls import showing_stalls

IDLE_SECONDS: Final = 20
REQUESTS: Final = 100
# The pause between single requests. Under full load, nodes skip work that they do at this rate.
PAUSE_SECONDS: Final = 0.05
EVENTS: Final = 5


class Step(NamedTuple):
    """One row of the benchmark."""

    journey: Callable[[Session], Any]  # Prepares the argument of ``run``.
    run: Callable[[Any], None]


STEPS: Final[dict[str, Step]] = {}


def step(journey: Callable[[Session], Any], name: str, **arguments: Any) -> Callable[[Any], Any]:
    def add(function: Callable[..., None]) -> Callable[..., None]:
        STEPS[name] = Step(journey, partial(function, **arguments))
        return function

    return add


def without_cluster(session: Session) -> Session:
    return session


def in_pure_python(session: Session) -> Session:
    """The journey of a new user, who has not compiled kvorum."""
    return session


def _up(session: Session, data: str) -> None:
    session.start("up", "up", "--port", session.port, "--data", data)
    session.wait_for_output("up", "Ready")


@step(without_cluster, "up, a first put, and Ctrl-C")
def start_local_cluster(session: Session) -> None:
    with session.measured():
        _up(session, "first")
        session.run("put", "alice", "book")
        session.stop("up")


@step(without_cluster, "up, until status --check passes")
def start_and_check(session: Session) -> None:
    with session.measured():
        _up(session, "checked")
        session.wait_until_healthy()
    session.stop("up")


@step(without_cluster, "kvorum dynamodb, until the first item")
def start_emulator(session: Session) -> None:
    port = session.port + DYNAMODB_PORT_OFFSET
    with session.measured(), closing(DynamoDb(port)) as api:
        session.start("emulator", "dynamodb", "--port", session.port, "--listen", f"{HOST}:{port}")
        session.wait_for_port(port)
        api.create_table("carts")
        api.call("PutItem", TableName="carts", Item=item("alice"))
    session.stop("emulator")


@step(Servers, "idle")
def idle(servers: Servers) -> None:
    time.sleep(IDLE_SECONDS)  # Let the work of the start end.
    with servers.session.measured():
        time.sleep(IDLE_SECONDS)


@step(Servers, "5 times kvorum status", words=("status",))
@step(Servers, "5 times kvorum get", words=("get", key(0)))
def run_commands(servers: Servers, words: tuple[str, ...]) -> None:
    with servers.session.measured():
        for _ in range(5):
            servers.session.run(*words)


def _at_low_rate(session: Session) -> Iterator[int]:
    """Measure the body of a loop. The wall time leaves out the pauses."""
    busy = 0.0
    with session.measured():
        for number in range(REQUESTS):
            began = time.monotonic()
            yield number
            busy += time.monotonic() - began
            time.sleep(PAUSE_SECONDS)
    session.figures["wall_s"] = busy


@step(Servers, "gets under a large key, atomic", table="atomic")
@step(Servers, "gets under a large key, lww", table="lww")
def get_under_large_key(servers: Servers, table: str) -> None:
    for number in _at_low_rate(servers.session):
        assert servers.client.table(table).get("large", sort_key=key(number)).value == VALUE


@step(Servers, "gets")
def get(servers: Servers) -> None:
    for number in _at_low_rate(servers.session):
        assert servers.client.table("default").get(key(number)).value == VALUE


@step(Servers, "get_many of 5,000")
def get_many(servers: Servers) -> None:
    with servers.session.measured():
        assert all(servers.client.table("default").get_many(map(key, range(SMALL_TABLE_RECORDS))))


@step(Servers, "GetItem under a large key")
def get_item(servers: Servers) -> None:
    with servers.dynamodb() as api:
        for number in _at_low_rate(servers.session):
            assert "Item" in api.call("GetItem", TableName="orders", Key=item_key("large", number))


@step(Servers, "10 Scans of 2,000")
def scan(servers: Servers) -> None:
    with servers.dynamodb() as api, servers.session.measured():
        for _ in range(10):
            page = api.call("Scan", TableName="orders")
            found = page["Count"]
            while last := page.get("LastEvaluatedKey"):
                page = api.call("Scan", TableName="orders", ExclusiveStartKey=last)
                found += page["Count"]
            assert found == 2 * LARGE_KEY_RECORDS


@step(Servers, "puts, atomic", table="atomic")
@step(Servers, "puts, lww", table="lww")
def put(servers: Servers, table: str) -> None:
    for number in _at_low_rate(servers.session):
        servers.client.table(table).put(key(number), VALUE)


@step(Servers, "PutItem under a large key")
def put_item(servers: Servers) -> None:
    with servers.dynamodb() as api:
        for number in _at_low_rate(servers.session):
            api.call("PutItem", TableName="orders", Item=item("large", number))


@step(Servers, "create, write and drop 20 tables")
def use_tables(servers: Servers) -> None:
    with servers.session.measured():
        for resolution in 10 * ("lww", "atomic"):
            servers.client.create_table("brief", resolution=resolution)
            servers.client.table("brief").put("key", VALUE)
            servers.client.drop_table("brief")


@step(Servers, "a trigger's start and events, atomic", resolution="atomic")
@step(Servers, "a trigger's start and events, lww", resolution="lww")
def trigger(servers: Servers, resolution: str) -> None:
    session, name = servers.session, f"jobs-{resolution}"
    (session.folder / "hook.py").write_text("def show(change):\n    print('got', change.key)\n")
    servers.client.create_table(name, resolution=resolution)
    with session.measured():
        session.start("trigger", "trigger", "worker", "--table", name, "--call", "hook:show")
        for number in range(EVENTS):
            servers.client.table(name).put(key(number), VALUE)
            session.wait_for_output("trigger", f"got {key(number)}")
    session.stop("trigger")


@step(Servers, "import of 5,000")
def import_records(servers: Servers) -> None:
    rows = ({"id": key(number), "text": VALUE.decode()} for number in range(SMALL_TABLE_RECORDS))
    (servers.session.folder / "in.jsonl").write_text("".join(f"{json.dumps(r)}\n" for r in rows))
    servers.client.create_table("imported")
    with servers.session.measured():
        servers.session.run("import", "in.jsonl", "--key", "id", "--table", "imported")


@step(Servers, "export of 5,000")
def export_records(servers: Servers) -> None:
    with servers.session.measured():
        servers.session.run("export", "out.jsonl")


@step(Servers, "idle after atomic writes")
def idle_after_writes(servers: Servers) -> None:
    servers.client.table("atomic").put_many({key(n): VALUE for n in range(LARGE_KEY_RECORDS)})
    with servers.session.measured():
        time.sleep(IDLE_SECONDS)


@step(Servers, "CreateTable, UpdateTimeToLive, DeleteTable")
def use_table_with_time_to_live(servers: Servers) -> None:
    with servers.dynamodb() as api, servers.session.measured():
        api.create_table("sessions")
        expiry = {"Enabled": True, "AttributeName": "expires"}
        api.call("UpdateTimeToLive", TableName="sessions", TimeToLiveSpecification=expiry)
        api.call("DeleteTable", TableName="sessions")


@step(Servers, "CreateTable with a stream, DeleteTable")
def use_table_with_stream(servers: Servers) -> None:
    with servers.dynamodb() as api, servers.session.measured():
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
        api.create_table("streamed", StreamSpecification=stream)
        api.call("DeleteTable", TableName="streamed")


@step(Servers, "add an index to 100 items")
def add_index(servers: Servers) -> None:
    def is_active() -> bool:
        table = api.call("DescribeTable", TableName="users")["Table"]
        return table["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE"

    index = {
        "IndexName": "by-city",
        "KeySchema": [{"AttributeName": "city", "KeyType": "HASH"}],
        "Projection": {"ProjectionType": "ALL"},
    }
    with servers.dynamodb() as api:
        api.create_table("users")
        api.write("users", [item(key(number)) for number in range(100)])
        with servers.session.measured():
            api.call(
                "UpdateTable",
                TableName="users",
                AttributeDefinitions=[{"AttributeName": "city", "AttributeType": "S"}],
                GlobalSecondaryIndexUpdates=[{"Create": index}],
            )
            servers.session.wait_until(is_active)


@step(Servers, "backup")
def back_up(servers: Servers) -> None:
    with servers.measured_with_clients():
        servers.session.run("backup", "first-backup")


@step(Servers, "restore of a table of 5,000")
def restore(servers: Servers) -> None:
    servers.session.run("backup", "backup")
    with servers.measured_with_clients():
        servers.session.run("restore", "backup", "--table", "default", "--as", "copy")


@step(Servers, "rolling restart")
def restart_in_turn(servers: Servers) -> None:
    with servers.measured_with_clients():
        for name in "abc":
            servers.session.stop(name)
            servers.start(name)


@step(Servers, "catch-up on 5,000 writes")
def catch_up(servers: Servers) -> None:
    servers.session.stop("c")
    missed = {f"missed-{number}": VALUE for number in range(SMALL_TABLE_RECORDS)}
    servers.client.table("lww").put_many(missed, retry=True)
    with servers.measured_with_clients():
        servers.start("c")


@step(Servers, "refill of an empty disk")
def refill(servers: Servers) -> None:
    servers.session.stop("c")
    shutil.rmtree(servers.session.folder / "c")
    servers.session.run("topology", "--write", "topology.json")
    with servers.measured_with_clients():
        servers.start("c")


@step(Servers, "join of a fourth node")
def join(servers: Servers) -> None:
    with servers.measured_with_clients():
        servers.start("d")


@step(Servers, "leave of a fourth node")
def leave(servers: Servers) -> None:
    if not (servers.session.folder / "d").exists():
        servers.start("d")
    with servers.measured_with_clients():
        servers.session.run("leave", "d")
        servers.session.wait_until_healthy()


@step(in_pure_python, "kvorum demo, pure Python")
def demo(session: Session) -> None:
    with session.measured():
        session.run("demo")


def main(records: str, *names: str) -> None:
    """Run some steps of one journey."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the nodes, as Ctrl-C does.
    (journey,) = {STEPS[name].journey for name in names}
    with (
        TemporaryDirectory(prefix="kvorum-everyday-") as folder,
        closing(Session(Path(folder), int(records))) as session,
    ):
        prepared = journey(session)
        for name in names:
            session.figures = {}
            with showing_stalls(session.folder):
                STEPS[name].run(prepared)
            print(json.dumps([name, session.figures]), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
