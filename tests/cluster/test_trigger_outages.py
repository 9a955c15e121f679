"""A Lambda handler and a webhook get through six kinds of outage and ten bad changes on real nodes.

For the full length, set ``KVORUM_TEST_CHANGES=10000`` and ``KVORUM_TEST_OUTAGE_SECONDS=60``. Run
pytest with ``-s`` to see the counts.
"""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import kvorum
from kvorum.local.child_processes import LocalCluster
from kvorum.testing.processes import running
from kvorum.triggers import DeadLetters
from tests.cluster.test_triggers import SECRET, STREAM, create, resource_at
from tests.support.processes.cluster import KVORUM
from tests.support.waiting import wait_until

CHANGES = int(os.environ.get("KVORUM_TEST_CHANGES", "800"))
OUTAGE_SECONDS = float(os.environ.get("KVORUM_TEST_OUTAGE_SECONDS", "2"))
OUTAGES = ["refuse", "500", "404", "503", "drop", "hang"]
FAULTS = ["hang", "drop", "413", "422", "500", "drop", "413", "422", "500", "502"]
CHUNK = CHANGES // 8  # One chunk is written in each outage, one before them, and one after them.
BAD = {CHANGES * (3 + 8 * at) // 100: fault for at, fault in enumerate(FAULTS)}
WAIT_SECONDS = 300
HANDLER = """
import json, os, sys, urllib.error, urllib.request

def lambda_handler(event, context):
    changes = [{"value": record["dynamodb"]["NewImage"]} for record in event["Records"]]
    try:
        urllib.request.urlopen(os.environ["SERVICE"], json.dumps(changes).encode()).close()
    except urllib.error.HTTPError as error:
        if error.code == 422:
            sys.exit("invalid order")
        first = event["Records"][0]["dynamodb"]["SequenceNumber"]
        return {"batchItemFailures": [{"itemIdentifier": first}]}
"""


class Request(BaseHTTPRequestHandler):
    def do_POST(self):
        service = self.server.service
        body = self.rfile.read(int(self.headers["Content-Length"]))
        items = [change["value"] for change in json.loads(body)]
        faults = (item["fault"]["S"] for item in items if "fault" in item)
        outcome = service.outage or next(faults, "204")
        service.requests[service.outage] += 1
        if outcome == "204":
            service.copy.update({item["id"]["S"]: int(item["n"]["N"]) for item in items})
            service.received.update(int(item["n"]["N"]) for item in items)
        with suppress(ConnectionError):  # The trigger may have timed out.
            if outcome == "hang":
                self.rfile.read()
            elif outcome.isdigit():
                self.send_response_only(int(outcome))
                if outcome == "503":
                    self.send_header("Retry-After", "1")
                self.end_headers()


class Service:
    """A web service that keeps a copy of the table, and that can fail in several ways."""

    def __init__(self):
        self.copy, self.received, self.requests = {}, set(), Counter()
        self.outage, self.address = "", ("127.0.0.1", 0)
        self._listen()

    def _listen(self):
        self._server = ThreadingHTTPServer(self.address, Request)
        self._server.service, self.address = self, self._server.server_address
        threading.Thread(target=self._server.serve_forever, args=(0.05,)).start()

    def close(self):
        self._server.shutdown()
        self._server.server_close()

    @contextmanager
    def failing(self, outage):
        self.outage = outage
        if outage == "refuse":
            self.close()
            with socket.socket() as reservation:
                reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                reservation.bind(self.address)
                yield
            self._listen()
        else:
            yield
            wait_until(lambda: self.requests[outage], f"no request got {outage}", WAIT_SECONDS)
        self.outage = ""


@contextmanager
def trigger(name, service, nodes, folder):
    url = f"http://127.0.0.1:{service.address[1]}/"
    command = [*KVORUM, "trigger", name, "--table", "dynamodb.orders", "--nodes", ",".join(nodes)]
    if name == "lambda":
        command += ["--call", "handler:lambda_handler", "--format", "lambda"]
    else:
        command += ["--url", url, "--secret-file", "hook.key"]
    variables = os.environ | {"SERVICE": url, "no_proxy": "*"}
    with subprocess.Popen([*command, "--timeout", "0.5"], cwd=folder, env=variables) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def item_of(number):
    if number in BAD:
        return {"id": f"bad {number}", "n": number, "fault": BAD[number]}
    return {"id": f"order {number % (2 * CHUNK)}", "n": number}


@pytest.mark.long
@pytest.mark.timeout(2 * WAIT_SECONDS + 12 * OUTAGE_SECONDS)
def test_targets_equal_the_table_except_for_exactly_ten_dead_letters(tmp_path):
    (tmp_path / "handler.py").write_text(HANDLER)
    (tmp_path / "hook.key").write_text(SECRET)
    with (
        running(LocalCluster, 3, "memory", partitions=8, dynamodb=True) as cluster,
        kvorum.connect(cluster.addresses, timeout_seconds=60) as client,
        resource_at(f"http://{cluster.processes['a'].dynamodb}") as dynamodb,
        ExitStack() as stack,
    ):
        orders = create(dynamodb, "orders", StreamSpecification=STREAM)
        services = {name: stack.enter_context(closing(Service())) for name in ("lambda", "webhook")}
        for name, service in services.items():
            stack.enter_context(trigger(name, service, cluster.addresses, tmp_path))

        good = set()
        for chunk, outage in enumerate(["", *OUTAGES, ""]):
            numbers = range(chunk * CHUNK, (chunk + 1) * CHUNK)
            with ExitStack() as outages:
                for service in services.values():
                    outages.enter_context(service.failing(outage))
                with orders.batch_writer() as writer:
                    for number in numbers:
                        writer.put_item(Item=item_of(number))
                time.sleep(OUTAGE_SECONDS if outage else 0)
            good.update(set(numbers) - set(BAD))
            wait_until(
                lambda: all(service.received == good for service in services.values()),
                f"changes are missing after the outage {outage!r}",
                WAIT_SECONDS,
            )

        items = orders.scan(ConsistentRead=True)["Items"]
        expected = {item["id"]: item["n"] for item in items if "fault" not in item}
        letters = {name: DeadLetters(client, "dynamodb.orders", name) for name in services}
        wait_until(
            lambda: all(len(each.all()) >= len(BAD) for each in letters.values()),
            "dead letters are missing",
            WAIT_SECONDS,
        )
        for name, service in services.items():
            keys = sorted(letter.event.key.decode() for letter in letters[name].all())
            assert keys == sorted(f"bad {number}" for number in BAD)
            assert service.copy == expected
            sys.stdout.write(
                f"{name}: {len(service.received)} changes received, {len(keys)} dead letters, "
                f"requests by outage: {dict(service.requests)}\n"
            )
