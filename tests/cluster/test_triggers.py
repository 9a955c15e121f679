"""Triggers with real nodes: DynamoDB streams, webhooks, crashes and rights."""

import json
import os
import signal
import ssl
import subprocess
import sys
import threading
import time
from base64 import b64encode
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import boto3
import pytest
from aws_lambda_powertools.utilities.batch import (
    BatchProcessor,
    EventType,
    process_partial_response,
)

import kvorum
from kvorum.client.dynamodb import DynamoRequest
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.local.child_processes import LocalCluster
from kvorum.model.lease_record import LeaseRecord
from kvorum.model.trigger_state import state_key
from kvorum.server.tls.certificates import issue, new_cluster
from kvorum.status.consumers import consumer_state
from kvorum.testing.dynamodb import dynamodb_node
from kvorum.testing.processes import running
from kvorum.triggers import DeadLetters, TriggerResult, drop_trigger, run_trigger, verify_webhook
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import find_table
from kvorum.triggers.sources import dynamodb_stream
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Start
from kvorum.triggers.targets.http_endpoint import TargetUrl
from kvorum.triggers.targets.signature import signature_of, signing_keys
from kvorum.triggers.targets.target import Rejected
from kvorum.triggers.targets.webhook import WebhookTarget, retry_after_seconds
from tests.support.command_line import kvorum as command
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import KVORUM
from tests.support.waiting import wait_until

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


@contextmanager
def resource_at(endpoint_url):
    resource = boto3.resource(
        "dynamodb",
        endpoint_url=endpoint_url,
        region_name="us-east-1",
        aws_access_key_id="testing",
        aws_secret_access_key="testing",
    )
    with closing(resource.meta.client):
        yield resource


@pytest.fixture
def dynamodb(node):
    with resource_at(node.endpoint_url) as resource:
        yield resource


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr("kvorum.triggers.delivery.FIRST_PAUSE_US", 1000)
    monkeypatch.setattr("kvorum.triggers.scheduler.GRACE_US", 1000)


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
    assert DeadLetters(client, "dynamodb.orders", "ship").retry() == 0
    DeadLetters(client, "dynamodb.orders", "ship").retry(force=True)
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


def test_trigger_at_latest_keeps_its_start_until_it_or_its_table_is_dropped(client, dynamodb):
    def run(**options):
        seen = []
        run_trigger(client.table("dynamodb.news"), "t", seen.append, until_idle=True, **options)
        return [change.key for change in seen]

    news = create(dynamodb, "news", StreamSpecification=STREAM)
    news.put_item(Item={"id": "old"})
    assert run(skip_existing=True) == []
    news.put_item(Item={"id": "new"})
    assert run(skip_existing=True) == ["new"]
    drop_trigger(client, "dynamodb.news", "t")
    assert run() == ["old", "new"]
    news.delete()
    create(dynamodb, "news", StreamSpecification=STREAM).put_item(Item={"id": "other"})
    assert run() == ["other"]


def test_idle_trigger_does_not_poll_a_stream_until_the_next_write(client, dynamodb, monkeypatch):
    quiet = create(dynamodb, "quiet", StreamSpecification=STREAM)
    run_trigger(client.table("dynamodb.quiet"), "t", print, until_idle=True)
    source, operations = source_for(client, "dynamodb.quiet", "t", kvorum.JSON, Start()), []

    def request_of(operation, request):
        operations.append(operation)
        return DynamoRequest(operation, request)

    def reads_without_polling():
        operations.clear()
        return source.read(1) == operations == []

    monkeypatch.setattr(dynamodb_stream, "DynamoRequest", request_of)
    source.is_endless = True  # As in a trigger that runs without --until-idle.
    assert source.acquire("")
    try:
        wait_until(reads_without_polling, "the trigger keeps polling")
        quiet.put_item(Item={"id": "a"})
        assert [event.key for event in source.read(1)] == [b"a"]
    finally:
        source.release()


def test_stream_with_two_shards_is_delivered_in_order_and_its_backlog_is_listed(
    tmp_path, monkeypatch
):
    break_nodes(monkeypatch, tmp_path, "use_small_shards")
    with (
        running(LocalCluster, 1, "memory", n=1, partitions=4, dynamodb=True) as cluster,
        kvorum.connect(cluster.addresses) as client,
        resource_at(f"http://{cluster.processes['a'].dynamodb}") as dynamodb,
    ):
        orders = create(dynamodb, "orders", StreamSpecification=STREAM)
        keys, seen = [f"key {number}" for number in range(24)], []

        def write(*versions):
            for version in versions:
                for key in keys:
                    orders.put_item(Item={"id": key, "n": version})

        def has_delivered(count):
            run_trigger(client.table("dynamodb.orders"), "t", seen.append, until_idle=True)
            return len(seen) >= count

        def backlog():
            options = ["--table", "dynamodb.orders", "--nodes", cluster.addresses[0], "--json"]
            (trigger,) = json.loads(command("consumer", "list", *options).out)
            assert (trigger["name"], trigger["is_exact"]) == ("trigger/t", False)
            assert bool(trigger["lag_us"]) == bool(trigger["backlog"])
            return trigger["backlog"]

        write(1, 2)
        wait_until(lambda: has_delivered(48), "changes are missing")
        state = state_key(find_table(client, "dynamodb.orders").id)
        lease = client.table("kvorum.leases").get(state, sort_key="t/").value
        shards = json.loads(LeaseRecord.decode(lease).payload)["shards"].values()
        assert [bool(shard["sequence_number"]) for shard in shards] == [True, True]
        assert backlog() is None
        write(3)
        wait_until(lambda: backlog() == 24, "the backlog does not cover both shards")
        wait_until(lambda: has_delivered(72), "changes are missing after a restart")
        for key in keys:
            versions = [change.value["n"]["N"] for change in seen if change.key == key]
            assert versions == ["1", "2", "3"]


@contextmanager
def webhook(respond, tls=None, retry_after="0"):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            if int(self.headers["Content-Length"]) > 1_000_000:
                self.send_error(413)
                return
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if status := respond(self.headers, body):
                self.send_response(status)
                self.send_header("Retry-After", retry_after)
                self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        try:
            yield f"{'http' if tls is None else 'https'}://127.0.0.1:{server.server_port}/hook"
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
    assert result.code == 1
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


@contextmanager
def https_webhook(host, folder, monkeypatch, *, is_trusted=True):
    """Yield the URL of a webhook whose certificate names ``host``, and the requests to it."""
    authority = new_cluster()
    (folder / "server.pem").write_bytes(b"".join(issue(authority, "hook", [host])))
    trusted = authority if is_trusted else new_cluster()
    (folder / "ca.pem").write_text(ssl.DER_cert_to_PEM_cert(trusted.trusted))
    monkeypatch.setenv("SSL_CERT_FILE", str(folder / "ca.pem"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "server.pem")
    requests = []

    def respond(headers, body):
        requests.append((headers, body))
        return 204

    with webhook(respond, tls) as url:
        yield url, requests


def test_https_webhook_receives_signed_changes(node, client, tmp_path, monkeypatch):
    client.create_table("accounts", resolution="atomic")
    client.table("accounts")["ann"] = b"1"
    (tmp_path / "hook.key").write_text(SECRET)
    with https_webhook("127.0.0.1", tmp_path, monkeypatch) as (url, requests):
        options = ["--url", url, "--secret-file", str(tmp_path / "hook.key"), "--until-idle"]
        result = command("trigger", "crm", "--table", "accounts", "--nodes", node.address, *options)
    assert result.code == 0
    ((headers, body),) = requests
    assert [(change["key"], change["value"]) for change in json.loads(body)] == [("ann", 1)]
    assert verify_webhook(SECRET, headers, body)


@pytest.mark.parametrize(("host", "is_trusted"), [("127.0.0.1", False), ("crm.example", True)])
def test_https_webhook_with_a_wrong_certificate_receives_nothing_and_counts_as_an_outage(
    client, tmp_path, monkeypatch, host, is_trusted
):
    client.create_table("accounts", resolution="atomic")
    source = source_for(client, "accounts", "crm", kvorum.JSON, Start())
    with https_webhook(host, tmp_path, monkeypatch, is_trusted=is_trusted) as (url, requests):
        target = WebhookTarget(TargetUrl.parse(url), [b"key"], source, timeout_seconds=60)
        with pytest.raises(kvorum.Later, match="certificate verify failed"):
            target.deliver([Event(b"ann", b"", "1", (b"1",))])
    assert requests == []


@pytest.mark.parametrize("resolution", ["atomic", "set", "map"])
def test_webhook_receives_all_digits_of_a_number(node, client, tmp_path, resolution):
    name, amount, bodies = f"amounts-{resolution}", b"12345678901234567.89", []
    raw = kvorum.Codec(bytes, bytes)
    client.create_table(name, resolution=resolution)
    if resolution == "atomic":
        client.table(name)["ann"] = amount
    elif resolution == "set":
        client.sets(name, values=raw)["ann"].add(amount)
    else:
        client.maps(name, values=raw)["ann"]["amount"] = amount
    (tmp_path / "hook.key").write_text(SECRET)
    with webhook(lambda headers, body: bodies.append(body) or 204) as url:
        options = ["--url", url, "--secret-file", str(tmp_path / "hook.key"), "--until-idle"]
        result = command("trigger", "crm", "--table", name, "--nodes", node.address, *options)
    assert result.code == 0
    (body,) = bodies
    assert amount in body
    assert b'"%b"' % amount not in body


def test_response_is_read_if_the_receiver_closes_before_the_body_is_sent(client):
    client.create_table("pages", resolution="atomic")
    source = source_for(client, "pages", "t", kvorum.TEXT, Start())
    with webhook(lambda headers, body: 204) as url:
        target = WebhookTarget(TargetUrl.parse(url), [b"key"], source, timeout_seconds=60)
        with pytest.raises(Rejected, match=" 413 "):
            target.deliver([Event(b"page", b"", "1", (b"x" * 20_000_000,))])


def test_webhook_honors_retry_after_and_signs_with_both_readings_of_a_secret(
    node, client, tmp_path
):
    client.create_table("limited", resolution="atomic")
    client.table("limited")["ann"] = b"1"
    key, statuses, requests = bytes(range(32)), [204, 503, 429], []
    (tmp_path / "hook.key").write_bytes(b64encode(key))

    def respond(headers, body):
        requests.append((time.monotonic(), headers, body))
        return statuses.pop()

    with webhook(respond, retry_after="1") as url:
        options = ["--url", url, "--secret-file", str(tmp_path / "hook.key"), "--until-idle"]
        command("trigger", "crm", "--table", "limited", "--nodes", node.address, *options)
    (first, headers, body), _, (last, _, _) = requests
    assert last - first > 1.99
    assert headers["Webhook-Signature"].split() == [
        signature_of(each, headers["Webhook-Id"], headers["Webhook-Timestamp"], body)
        for each in (b64encode(key), key)
    ]


def test_retry_after_is_a_number_or_a_date():
    headers = ["7", "Thu, 01 Jan 1970 00:01:00 GMT", "Thu Jan  1 00:01:00 1970", "9" * 400]
    assert [retry_after_seconds(header, 10) for header in headers] == [7, 50, 50, 3600]
    assert {retry_after_seconds(header, 10) for header in ("", "soon", "-1", "nan")} == {0}


def test_secret_may_be_unpadded_or_wrapped_but_never_yields_a_guessable_key():
    key = bytes(range(64))
    text = b64encode(key)
    for encoded in (text.rstrip(b"="), text[:64] + b"\n" + text[64:]):
        assert signing_keys(b"whsec_" + encoded) == [key]
    assert signing_keys("!" * 20 + "ab") == [b"!" * 20 + b"ab"]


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
import signal, time
from kvorum.triggers.targets import watchdog
from kvorum.cli.main import main
from kvorum.triggers.sources import source

def hang(change):
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    time.sleep(600)

def show(change):
    print(change.value)

watchdog.CLEANUP_SECONDS = 0.1
source.LEASE_TTL_US = 3_000_000
main()
"""


def test_standby_takes_over_from_a_process_whose_handler_cannot_be_interrupted(
    node, client, monkeypatch
):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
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


HANDLERS = """
import asyncio, logging.config, multiprocessing, os, time

logging.getLogger().setLevel("INFO")
logging.getLogger("shop").info("imported %s", os.environ.get("AWS_LAMBDA_FUNCTION_NAME"))

def describe(event, context):
    (record,) = event["Records"]
    context.log(f"{record['awsRegion']} {record['eventSourceARN']}")
    logging.basicConfig(format="own format: %(message)s")
    logging.info(context.identity.cognito_identity_id)

def silence(change):
    logging.config.dictConfig({"version": 1})
    logging.disable()
    raise ValueError("visible")

def fork(change):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=(20,))
    child.start()
    child.terminate()
    child.join()
    print("child", child.exitcode)

def slow(changes):
    try:
        time.sleep(600 * (len(changes) - 1))
        print("finished", len(changes))
    except BaseException:
        pass

async def slow_async(changes):
    print("tasks", len(asyncio.all_tasks()))
    await asyncio.sleep(600 * (len(changes) - 1))
"""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (
            'describe --format lambda --filter {"eventName":["INSERT"]}',
            ["imported t", "eu-west-1 arn:aws:dynamodb:eu-west-1:", "own format: None"],
        ),
        ("silence --retry-for 1s", ["ValueError: visible"]),
        ("fork --retry-for forever", ["child -15\nchild -15"]),
        ("slow --batch --timeout 1", ["finished 1\nfinished 1"]),
        ("slow_async --batch --timeout 1", ["tasks 1\ntasks 1"]),
    ],
)
def test_handler_runs_as_in_a_script_or_in_lambda_and_is_interrupted_at_its_timeout(
    node, dynamodb, tmp_path, arguments, expected
):
    function, *options = arguments.split()
    table = create(dynamodb, function, StreamSpecification=STREAM)
    for number in (1, 2):
        table.put_item(Item={"id": "a", "n": number})
    (tmp_path / "handlers.py").write_text(HANDLERS)
    options += ["--table", f"dynamodb.{function}", "--nodes", node.address, "--until-idle"]
    result = subprocess.run(
        [*KVORUM, "trigger", "t", "--call", f"handlers:{function}", *options],
        cwd=tmp_path,
        env=os.environ | {"AWS_REGION": "eu-west-1"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert result.returncode == (1 if function == "silence" else 0), result.stdout
    assert [text for text in expected if text not in result.stdout] == [], result.stdout


def test_command_starts_at_the_latest_change(client):
    client.create_table("recent", resolution="atomic")
    client.table("recent")["old"] = b"1"
    member = client.topology.members[0]
    options = ["--table", "recent", "--call", "json:dumps", "--until-idle"]
    options += ["--starting-position", "LATEST", "--nodes", f"{member.host}:{member.port}"]
    subprocess.run([sys.executable, "-m", "kvorum", "trigger", "t", *options], check=True)
    assert DeadLetters(client, "recent", "t").all() == []  # The handler fails for any change.
    client.table("recent")["new"] = b"2"
    assert run_trigger(client.table("recent"), "t", print, until_idle=True).handled == 1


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
            for table in ("jobs", "kvorum.leases", "kvorum.dead-letters"):
                with pytest.raises(kvorum.NotAllowed, match=table):
                    run_trigger(client.table("jobs"), "t", print, until_idle=True)
                level = "read" if table == "jobs" else "write"
                admin.change_user("worker", "set", rights={table: level})
            assert run_trigger(client.table("jobs"), "t", print, until_idle=True).handled == 1
            admin.change_user("worker", "set", rights={"kvorum.*": "none", "kvorum.leases": "none"})
            (unlisted,) = consumer_state(client, admin.tables()).readers
            assert consumer_state(client, admin.tables()).dead_letters == {("jobs", "t"): 0}
            assert (unlisted.name, unlisted.backlog) == ("trigger/*", None)
            listing = command("consumer", "list", "--table", "jobs", "--nodes", url)
            assert (listing.code, "triggers on atomic" in listing.err) == (0, True)
            admin.change_user("worker", "set", rights={"kvorum.leases": "write"})
            admin.change_user("worker", "set", rights={"kvorum.dead-letters": "read"})
            with pytest.raises(kvorum.NotAllowed, match="stores its dead letters"):
                run_trigger(client.table("jobs"), "t", print, until_idle=True)
