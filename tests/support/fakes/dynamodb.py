"""The DynamoDB API on a single node without a network, and boto3 clients for it."""

import json
import os
import re
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any, cast

import boto3
import pytest
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import register_functions
from kvorum.dynamodb.operations.vectors.feature import VectorSearch
from kvorum.dynamodb.server.service import DynamoApi
from kvorum.features.atomic.mutations import is_alive
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SPACE_HINTS, SPACE_RECORDS, TABLE_ID_OFFSET
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.server.node_driver import NodeDriver
from tests.support.fakes.http_node import Client, HttpNode, request
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse

# The maximum number of event loop iterations to wait for a response. A slow machine needs more
# iterations than a fast one.
ITERATIONS_MAX = 1000


def keys(*names: str) -> list[dict[str, str]]:
    """Return a KeySchema with a partition key and an optional sort key."""
    return [
        {"AttributeName": name, "KeyType": kind}
        for name, kind in zip(names, ("HASH", "RANGE"), strict=False)
    ]


def defined(attributes: str) -> list[dict[str, str]]:
    """Return AttributeDefinitions for a text such as ``id at:N``. The default type is string."""
    definitions = [attribute.partition(":") for attribute in attributes.split()]
    return [{"AttributeName": name, "AttributeType": kind or "S"} for name, _, kind in definitions]


def index(name: str, *names: str, **projection: Any) -> dict[str, Any]:
    """Return the definition of an index on these keys. By default it projects all attributes."""
    wanted = projection or {"ProjectionType": "ALL"}
    return {"IndexName": name, "KeySchema": keys(*names), "Projection": wanted}


def table(name: str, key: str, others: str = "", **options: Any) -> dict[str, Any]:
    """Return a CreateTable request. ``others`` lists the key attributes of indexes."""
    names = [definition["AttributeName"] for definition in defined(key)]
    return {
        "TableName": name,
        "KeySchema": keys(*names),
        "BillingMode": "PAY_PER_REQUEST",
        "AttributeDefinitions": defined(f"{key} {others}"),
        **options,
    }


def refusal(
    call: Callable[..., object], *arguments: object, name: str = "ValidationException"
) -> str:
    """Assert that a call raises the DynamoDB error ``name``, and return its message."""
    with pytest.raises(Failure) as caught:
        call(*arguments)
    assert caught.value.name == name
    return caught.value.message


def refused(call: Any, **request: Any) -> str:
    """Assert that a boto3 method raises ``ClientError``, and return the error as text."""
    with pytest.raises(ClientError) as failure:
        call(**request)
    return str(failure.value)


def stored_values(node: "DynamoNode", name: str, index_number: int = 0) -> list[bytes]:
    """Return the stored items of a table, or the entries of one of its indexes."""
    pattern = rf"dynamodb\.{name}\.[0-9a-f]+" + (rf"\.{index_number}" if index_number else "")
    tables = node.one.node.registry.tables()
    (table_id,) = [settings.id for settings in tables if re.fullmatch(pattern, settings.name)]
    return [
        Value(record_of(stored)[HEAD_BYTES:]).data
        for key, stored in node.one.store.scan(SPACE_RECORDS, SPACE_HINTS, 100_000)
        if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id and is_alive(record_of(stored))
    ]


class _Raw:
    """A response body with the interface that botocore expects from urllib3."""

    def __init__(self, body: bytes) -> None:
        self._body = body

    def stream(self, **_: Any) -> list[bytes]:
        return [self._body]


class _Work(Future[Any]):
    """A future whose work runs synchronously, instead of in a worker thread.

    The node still handles the result in a later event loop iteration.
    """

    def __init__(self, work: Callable[[], Any]) -> None:
        super().__init__()
        self._work = work

    def add_done_callback(self, call: Callable[[Future[Any]], object]) -> None:
        super().add_done_callback(call)
        try:
            self.set_result(self._work())
        except Exception as error:
            self.set_exception(error)


class DynamoNode(HttpNode):
    """A single in-memory node that serves the DynamoDB API."""

    def __init__(self) -> None:
        register_functions()
        super().__init__(OneNode(count=1, n=1, durable=False))
        self.open_port()

    def open_port(self) -> None:
        self.api: Any = cast(Any, DynamoApi(cast(NodeDriver, self.driver), self.one.config, True))
        self.api.runtime._threads = cast(Any, SimpleNamespace(submit=_Work))
        if not any(isinstance(feature, VectorSearch) for feature in self.one.node.features):
            self.one.node.add_feature(VectorSearch(self.api.runtime))

    def call(self, operation: str, body: bytes, **headers: str) -> HttpResponse:
        """Send a raw request and return the response."""
        return self.answer_to(self.sent(operation, body, **headers))

    def call_twice(self, operation: str, body: bytes, **headers: str) -> list[HttpResponse]:
        """Send a request twice, interleave the steps of both calls, and return the responses."""
        run_step, waiting = ApiCall._run_next_step, deque[ApiCall]()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
            clients = [self.sent(operation, body, **headers) for _ in range(2)]
            while waiting:
                run_step(waiting.popleft())
                self.driver.end()
        return [self.answer_to(client) for client in clients]

    def sent(
        self, operation: str, body: bytes, client: Client | None = None, **headers: str
    ) -> Client:
        """Send a request without waiting for the response, and return its connection."""
        client = client or self.client()
        headers = {"X_Amz_Target": f"DynamoDB_20120810.{operation}"} | headers
        client.send(request("POST", "/", body, **headers))
        return client

    def answer_to(self, client: Client) -> HttpResponse:
        for _ in range(ITERATIONS_MAX):
            # The response is complete.
            if client.transport.written and not client.connection.queue:
                (reply,) = client.take()
                while self.api.state.uninterruptible_calls and any(
                    timer.seconds == 0 for timer in self.driver.loop.timers
                ):
                    self.run_for(0.001)  # The cleanup after the response has paused.
                return reply
            self.step()
            handed_over, self.driver.loop.handed_over = self.driver.loop.handed_over, []
            for call in handed_over:
                call()
            self.driver.end()
        raise AssertionError("no answer")

    def step(self) -> None:
        """Advance time by a millisecond, and fire all timers shorter than a second."""
        self.pass_time(1000)
        self.one.node.advance()
        loop = self.driver.loop
        for seconds in {timer.seconds for timer in loop.timers if timer.seconds < 1}:
            loop.ring(seconds)

    def run_for(self, seconds: float) -> None:
        """Let the node run for some time, in steps of a millisecond."""
        for _ in range(int(seconds * 1000)):
            self.step()
            handed_over, self.driver.loop.handed_over = self.driver.loop.handed_over, []
            for call in handed_over:
                call()
            self.driver.end()

    def run_in_background(self, seconds: int) -> None:
        """Advance time by ``seconds``, and let a round of background work finish in each second."""
        for _ in range(seconds):
            self.pass_time(1_000_000)
            # The core's timers do not fire here, so it would take these seconds for a freeze.
            self.one.node.requests.duplicates.note_running()
            self.run_for(0.001)
            while self.api.maintenance._is_in_round:
                self.run_for(0.001)

    def boto3(
        self, service: str = "dynamodb", *, checked: bool = True, region: str = "eu-west-1"
    ) -> Any:
        """Return a boto3 client whose requests go to this node.

        ``checked=False`` turns off boto3's parameter validation, so that it sends invalid requests.
        """
        os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
        client = boto3.client(
            service,
            endpoint_url="http://localhost:1",
            region_name=region,
            aws_access_key_id="key",
            aws_secret_access_key="secret",
            config=Config(parameter_validation=checked, retries={"max_attempts": 0}),
        )
        client.meta.events.register("before-send", self._on_send)
        return client

    def _on_send(self, request: Any, **_: Any) -> AWSResponse:
        headers = {
            name.replace("-", "_"): value.decode() if isinstance(value, bytes) else str(value)
            for name, value in request.headers.items()
            if name.lower() not in ("content-length", "host")
        }
        reply = self.call("", request.body, **headers)
        return AWSResponse(request.url, reply.status, reply.headers, cast(Any, _Raw(reply.body)))


def suspended(
    node: DynamoNode, steps: int, operation: str, body: dict[str, Any], **headers: str
) -> tuple[Client, list[ApiCall]]:
    """Run the first ``steps`` steps of a request.

    Returns its connection, and a list with the suspended call, which is empty if the call finished.
    """
    run_step, waiting = ApiCall._run_next_step, list[ApiCall]()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ApiCall, "_run_next_step", lambda call: waiting.append(call))
        # A call pauses after slow work, which would make its steps depend on the machine.
        patch.setattr(node.api.runtime, "stopwatch", lambda: 0.0)
        client = node.sent(operation, json.dumps(body).encode(), **headers)
        for _ in range(steps):
            if waiting:
                run_step(waiting.pop())
            node.driver.end()
            if not waiting:
                node.step()  # The call has paused, and its timer must not resume it later.
    return client, waiting
