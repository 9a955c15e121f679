"""Triggers with real nodes: DynamoDB streams, webhooks, crashes and rights."""

import json
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3
import pytest
from aws_lambda_powertools.utilities.batch import (
    BatchProcessor,
    EventType,
    process_partial_response,
)

import kvorum
from kvorum.cli.node.child_processes import LocalCluster
from kvorum.client.dynamodb import DynamoRequest
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.server.tls.certificates import new_cluster
from kvorum.testing.dynamodb import dynamodb_node
from kvorum.testing.processes import running
from kvorum.triggers import DeadLetters, TriggerResult, run_trigger, verify_webhook
from kvorum.triggers.sources import dynamodb_stream
from tests.support.command_line import kvorum as command

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}


@pytest.fixture(scope="module")
def node():
    with dynamodb_node() as node:
        yield node


@pytest.fixture
def client(node):
    with kvorum.connect(node.address) as client:
        yield client


@pytest.fixture
def dynamodb(node):
    resource = boto3.resource(
        "dynamodb",
        endpoint_url=node.endpoint_url,
        region_name="us-east-1",
        aws_access_key_id="testing",
        aws_secret_access_key="testing",
    )
    yield resource
    resource.meta.client.close()


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr("kvorum.triggers.delivery.FIRST_PAUSE_US", 1000)


def create(dynamodb, name, **options):
    return dynamodb.create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
        **options,
    )


def test_powertools_handler_on_a_dynamodb_stream_with_a_partial_failure(client, dynamodb):
    orders = create(dynamodb, "orders", StreamSpecification=STREAM)
    processor = BatchProcessor(event_type=EventType.DynamoDBStreams)
    seen, rejected = [], {2}

    def record_handler(record):
        assert record.event_source_arn.endswith(orders.latest_stream_label)
        old, new = record.dynamodb.old_image.get("n"), record.dynamodb.new_image.get("n")
        assert new not in rejected
        seen.append((record.event_name.name, old, new))

    def lambda_handler(event, context):
        return process_partial_response(event, record_handler, processor, context)

    def run():
        table = client.table("dynamodb.orders")
        return run_trigger(table, "ship", lambda_handler, format="lambda", until_idle=True)

    for number in (1, 2, 3):
        orders.put_item(Item={"id": "a", "n": number})
    assert run() == TriggerResult(handled=2, dead_letters=1)
    assert seen == [("INSERT", None, 1), ("MODIFY", 2, 3), ("MODIFY", 2, 3)]

    seen.clear()
    rejected.clear()
    DeadLetters(client, "dynamodb.orders", "ship").retry()
    orders.delete_item(Key={"id": "a"})
    assert run() == TriggerResult(handled=2)
    assert seen == [("MODIFY", 1, 2), ("REMOVE", 3, None)]


def test_function_follows_a_table_to_its_next_stream_and_notices_a_long_absence(
    client, dynamodb, monkeypatch, caplog
):
    carts, seen = create(dynamodb, "carts"), []

    def run(**options):
        run_trigger(client.table("dynamodb.carts"), "t", seen.append, until_idle=True, **options)

    with pytest.raises(kvorum.BadRequest, match="has no enabled stream"):
        run()
    with pytest.raises(kvorum.UnknownTable, match="CreateTable"):
        run_trigger(client.table("dynamodb.crats"), "t", print)
    carts.update(StreamSpecification=STREAM)
    run()
    carts.put_item(Item={"id": "a"})
    carts.update(StreamSpecification={"StreamEnabled": False})
    carts.update(StreamSpecification=STREAM)
    carts.put_item(Item={"id": "b"})
    while "continues with the table's next stream" not in caplog.text:
        run()
    # Nodes cache a table's description, so the old stream may still deliver the second change.
    assert [(change.key, change.value) for change in seen[:2]] == [
        ("a", {"id": {"S": "a"}}),
        ("b", {"id": {"S": "b"}}),
    ]
    with monkeypatch.context() as patch:
        patch.setattr(dynamodb_stream, "RETENTION_SECONDS", -1)
        with pytest.raises(kvorum.BadRequest, match="--anew"):
            run()
    seen.clear()
    run(anew=True)
    assert [change.key for change in seen] == ["b"]


def test_node_without_stream_operations_is_reported_as_too_old(client, dynamodb, monkeypatch):
    create(dynamodb, "old", StreamSpecification=STREAM)
    # The node refuses this unknown operation as an earlier release refuses the real one.
    monkeypatch.setattr(
        dynamodb_stream, "DynamoRequest", lambda name, request: DynamoRequest(name + "2", request)
    )
    with pytest.raises(kvorum.BadRequest, match="upgrade all nodes"):
        run_trigger(client.table("dynamodb.old"), "t", print)


@contextmanager
def webhook(respond):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if status := respond(self.headers, body):
                self.send_response(status)
                self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/hook"
        finally:
            server.shutdown()
            thread.join()


def test_webhook_is_signed_and_only_its_rejections_make_dead_letters(node, client, tmp_path):
    client.create_table("users", resolution="atomic")
    for value in (b'{"n": 1}', b'"rejected"', b"not JSON"):
        client.table("users")["ann"] = value
    (tmp_path / "hook.key").write_text(SECRET + "\n")
    outages, requests, accepted = [None, 429, 502, 503, 504, None, 503], [], []

    def respond(headers, body):
        requests.append((headers, body))
        if outages:
            return outages.pop()
        if b"rejected" in body:
            return 422
        accepted.extend(json.loads(body))
        return 204

    with webhook(respond) as url:
        options = ["--url", url, "--secret-file", str(tmp_path / "hook.key"), "--until-idle"]
        result = command("trigger", "crm", "--table", "users", "--nodes", node.address, *options)
    assert result.code == 0
    assert [(c["table"], c["key"], c["value"], c["deleted"]) for c in accepted] == [
        ("users", "ann", {"n": 1}, False)
    ]
    rejected, undecodable = DeadLetters(client, "users", "crm").all()
    assert "responded with 422" in rejected.error
    assert "cannot be decoded" in undecodable.error
    for headers, body in requests:
        assert verify_webhook(SECRET, headers, body)
        assert not verify_webhook(SECRET, headers, body + b" ")
        assert not verify_webhook("another secret, long enough", headers, body)


def test_signature_matches_the_standard_webhooks_example_until_it_is_old(monkeypatch):
    headers = {
        "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
        "webhook-timestamp": "1614265330",
        "webhook-signature": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    }
    body = b'{"test": 2432232314}'
    assert not verify_webhook(SECRET, headers, body)
    assert not verify_webhook(SECRET, {}, body)
    monkeypatch.setattr(time, "time", lambda: 1614265330)
    assert verify_webhook(SECRET, headers, body)


PROGRAM = """
import time
from kvorum.cli.main import main
from kvorum.triggers.sources import source

def hang(change):
    time.sleep(600)

def show(change):
    print(change.value, flush=True)

source.LEASE_TTL_US = 3_000_000
main()
"""


def test_standby_takes_over_from_a_process_whose_handler_hangs(node, client):
    client.create_table("jobs", resolution="atomic")

    @contextmanager
    def trigger(*options):
        words = [sys.executable, "-c", PROGRAM, "trigger", "t", "--table", "jobs", *options]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([*words, "--nodes", node.address], text=True, **pipes) as process:
            try:
                assert "every change" in process.stdout.readline()
                yield process
            finally:
                process.kill()

    with trigger("--call", "__main__:hang", "--timeout", "0.2") as first:
        assert "active" in first.stderr.readline()
        with trigger("--call", "__main__:show") as second:
            assert f"standing by, because process {first.pid} " in second.stderr.readline()
            client.table("jobs")["job"] = b"1"
            assert first.wait() == 1
            assert "in hang" in first.stderr.read()
            assert second.stdout.readline() == "1\n"
            second.send_signal(signal.SIGTERM)
            assert second.wait() == 0
    assert run_trigger(client.table("jobs"), "t", print, until_idle=True).handled == 0


def test_each_missing_right_is_reported_at_the_start(tmp_path):
    file = tmp_path / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    with (
        running(LocalCluster, 1, "memory", n=1, partitions=4, secure=str(file)) as cluster,
        kvorum.connect(cluster.addresses, secure=str(file)) as admin,
    ):
        admin.create_table("jobs", resolution="atomic")
        admin.table("jobs")["job"] = b"1"
        user = admin.change_user("worker", "add", rights={"kvorum.*": "read"})
        ca = b"".join(read_ca(str(file)))
        url = format_connection_url(cluster.addresses[0], ca, "worker.1", user.key)
        with kvorum.connect(url) as client:
            for table in ("jobs", "kvorum.leases", "kvorum.consumers", "kvorum.dead-letters"):
                with pytest.raises(kvorum.NotAllowed, match=table):
                    run_trigger(client.table("jobs"), "t", print, until_idle=True)
                level = "read" if table == "jobs" else "write"
                admin.change_user("worker", "set", rights={table: level})
            assert run_trigger(client.table("jobs"), "t", print, until_idle=True).handled == 1
            admin.change_user("worker", "set", rights={"kvorum.dead-letters": "read"})
            with pytest.raises(kvorum.NotAllowed, match="stores its dead letters"):
                run_trigger(client.table("jobs"), "t", print, until_idle=True)
