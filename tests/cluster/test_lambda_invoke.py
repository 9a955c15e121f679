"""``kvorum trigger --format lambda --url``, with recorded responses and with AWS's emulator."""

import json
import os
import shutil
import socket
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import pairwise
from pathlib import Path

import pytest

import kvorum
from kvorum.testing.dynamodb import dynamodb_node
from kvorum.triggers import DeadLetters
from kvorum.triggers.targets.lambda_invoke import PAYLOAD_BYTES_MAX, InvokedFunction, invoke_url
from kvorum.triggers.targets.target import Rejected, Unavailable
from tests.cluster.test_triggers import STREAM, create, resource_at
from tests.support.command_line import kvorum as command
from tests.support.processes.ports import free_port_range
from tests.support.requirements import LAMBDA_EMULATOR, LAMBDA_RUNTIME, requires
from tests.support.waiting import wait_until

HANDLER = Path(__file__).parent / "http_clients" / "lambda_handler.mjs"
EVENT = {"Records": []}
NODE_ERROR = b'{"errorType":"RangeError","errorMessage":"too far","trace":["RangeError: too far"]}'
EXIT_ERROR = b'{"errorType":"Runtime.ExitError","errorMessage":"Runtime exited"}'


@contextmanager
def invoke_api(status, body, headers=None, before_response=lambda: None):
    """Yield the address of a server with one fixed response, and the requests that it gets."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            requests.append((self.path, event))
            before_response()
            self.send_response(status)
            for name, value in (headers or {}).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", requests
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("body", [b"null", b'"done"', b"{}", b'{"batchItemFailures": []}'])
def test_json_result_is_a_success(body):
    with invoke_api(200, body) as (url, requests):
        assert InvokedFunction(invoke_url(url), 60).invoke(EVENT) == json.loads(body)
    assert requests == [("/2015-03-31/functions/function/invocations", EVENT)]


@pytest.mark.parametrize("body", [b"", b"done"])
def test_response_without_json_is_a_success_unless_it_may_be_a_timeout_in_sam(body):
    with invoke_api(200, body) as (url, _):
        assert InvokedFunction(invoke_url(url), 60).invoke(EVENT) is None
        named = invoke_url(f"{url}/2015-03-31/functions/Orders/invocations")
        assert InvokedFunction(named, 60, allows_no_result=True).invoke(EVENT) is None
        with pytest.raises(Rejected, match="--allow-no-result"):
            InvokedFunction(named, 60).invoke(EVENT)


def test_trigger_can_allow_a_named_function_to_return_nothing():
    with dynamodb_node() as node, resource_at(node.endpoint_url) as dynamodb:
        create(dynamodb, "orders", StreamSpecification=STREAM).put_item(Item={"id": "a"})
        with invoke_api(200, b"") as (url, requests):
            result = command(
                *("trigger", "ship", "--table", "dynamodb.orders", "--nodes", node.address),
                *("--format", "lambda", "--url", f"{url}/2015-03-31/functions/Ship/invocations"),
                *("--allow-no-result", "--until-idle"),
            )
    assert result.out.splitlines()[-1] == "changes handled: 1; dead letters: 0", result.err
    assert len(requests) == 1


def test_url_can_name_a_function():
    path = "/2015-03-31/functions/Stack/Orders/invocations"
    assert invoke_url(f"http://127.0.0.1:3001{path}").path == path


@pytest.mark.parametrize(
    ("status", "body", "headers", "kind", "named"),
    [
        (200, NODE_ERROR, {}, Rejected, "RangeError: too far"),
        (200, b'{"errorMessage": "no type"}', {}, Rejected, "no type"),
        (200, b'{"message": "odd"}', {"x-amz-function-error": "Unhandled"}, Rejected, "odd"),
        (200, b"{}", {"Error-Type": "Function.Unknown"}, Rejected, "failed"),
        (200, b"Task timed out after 3.00 seconds", {}, Rejected, "timed out"),
        (200, b"", {"Content-Length": "99"}, Rejected, "incomplete"),
        (200, b"", {"X-Amz-Function-Error": "Unhandled"}, Rejected, "failed"),
        (200, b'{"batchItemFail', {}, Rejected, "invalid JSON"),
        (200, b'{"batchItemFail', {"Content-Length": "99"}, Rejected, "batchItemFail"),
        (202, b"null", {}, Rejected, "202"),
        (500, b'{"Type": "Service"}', {}, Rejected, "500"),
        (502, EXIT_ERROR, {}, Rejected, "Runtime.ExitError"),
        (502, b"", {}, Unavailable, "502"),
        (404, b'{"Message": "Function not found"}', {}, kvorum.Later, "not found"),
        (400, b"", {}, kvorum.Later, "400"),
        (
            501,
            b'{"Type": "LocalService", "Message": "no container"}',
            {},
            kvorum.Later,
            "container",
        ),
        (429, b"", {}, kvorum.Later, "429"),
    ],
)
def test_failure_never_counts_as_success(status, body, headers, kind, named):
    with invoke_api(status, body, headers) as (url, _), pytest.raises(kind, match=named) as caught:
        InvokedFunction(invoke_url(url), 60).invoke(EVENT)
    assert caught.type is kind


def test_call_that_exceeds_the_timeout_fails_only_once_it_has_ended(caplog):
    ended = []

    def outlast_timeout():
        wait_until(lambda: "--timeout" in caplog.text, "the trigger does not warn", 30)
        ended.append(True)

    with invoke_api(200, b"null", before_response=outlast_timeout) as (url, _):
        with pytest.raises(Rejected, match="--timeout") as caught:
            InvokedFunction(invoke_url(url), 0.2).invoke(EVENT)
        assert (ended, caught.type) == ([True], Rejected)


def test_event_that_the_emulator_would_truncate_is_not_sent():
    with invoke_api(200, b"null") as (url, requests), pytest.raises(Rejected, match="bytes"):
        InvokedFunction(invoke_url(url), 60).invoke({"Records": ["x" * PAYLOAD_BYTES_MAX]})
    assert requests == []


@contextmanager
def aws_emulator(folder, timeout_seconds):
    """Run the handler in AWS's runtime client for Node and its emulator, and yield the URL."""
    shutil.copy(HANDLER, folder)
    port = free_port_range(2)
    arguments = [
        f"--runtime-interface-emulator-address=127.0.0.1:{port}",
        f"--runtime-api-address=127.0.0.1:{port + 1}",
        *(shutil.which("node"), LAMBDA_RUNTIME, "lambda_handler.handler"),
    ]
    environment = {"PATH": os.environ["PATH"], "AWS_LAMBDA_FUNCTION_TIMEOUT": str(timeout_seconds)}

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([LAMBDA_EMULATOR, *arguments], cwd=folder, env=environment) as emulator:
        try:
            wait_until(is_listening, "the emulator does not listen", 60)
            yield f"http://127.0.0.1:{port}"
        finally:
            emulator.terminate()


@pytest.mark.long
@requires("lambda-emulator")
def test_node_handler_receives_1000_changes_in_order_despite_failures(tmp_path):
    items, versions = [f"item{number}" for number in range(20)], range(50)
    changes = [(item, version) for version in versions for item in items]
    faults = dict.fromkeys(changes[7::50], "partial") | dict.fromkeys(changes[30::200], "error")
    faults |= {changes[111]: "text", changes[222]: "malformed", changes[333]: "exit"}
    poison = changes[555]
    faults |= {changes[444]: "hang", poison: "poison"}

    with dynamodb_node() as node, resource_at(node.endpoint_url) as dynamodb:
        orders = create(dynamodb, "orders", StreamSpecification=STREAM)
        for item, version in changes:
            fault = faults.get((item, version), "none")
            orders.put_item(Item={"id": item, "version": version, "fault": fault})
        # The hanging call outlasts --timeout. A retry beside it would crash the emulator.
        with aws_emulator(tmp_path, timeout_seconds=5) as url:
            result = command(
                *("trigger", "ship", "--table", "dynamodb.orders", "--nodes", node.address),
                *("--format", "lambda", "--url", url, "--timeout", "3", "--until-idle"),
            )
        with kvorum.connect(node.address) as client:
            letters = DeadLetters(client, "dynamodb.orders", "ship").all()

    assert result.out.splitlines()[-1] == "changes handled: 999; dead letters: 1", result.err
    assert [letter.error.split(": ", 1)[1] for letter in letters] == [
        f"RangeError: cannot handle {poison[0]}"
    ]
    assert len(list(tmp_path.glob("failed-*"))) == len(faults) - 1
    lines = [line.split() for line in (tmp_path / "handled.txt").read_text().splitlines()]
    for item in items:
        handled = [int(version) for name, version in lines if name == item]
        expected = [version for version in versions if (item, version) != poison]
        # A failed batch is repeated, so a version can recur, but none may be skipped on the way.
        assert list(dict.fromkeys(handled)) == expected
        assert handled[-1] == expected[-1]
        positions = [expected.index(version) for version in handled]
        assert all(after <= before + 1 for before, after in pairwise(positions))
