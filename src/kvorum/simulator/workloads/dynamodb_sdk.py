"""Calls the DynamoDB API from a simulated client, with the retries of an AWS SDK."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

import msgspec

from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.base.thresholds import TRANSACTION_TIMEOUT_US
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import KvorumError, OutcomeUnknown, Overloaded, Throttled
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority
from kvorum.simulator.checks.dynamodb.interruptions import WriteAttempt, written_items
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.coroutine_client import CoroutineClient
from kvorum.simulator.simulation import World
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery

T = TypeVar("T")
ATTEMPTS: Final = 6
FIRST_BACKOFF_US: Final = 50_000
NO_RESPONSE: Final = "NoResponse"
# After these errors, the attempt may have taken effect, or may still do so.
UNCERTAIN: Final = (NO_RESPONSE, "InternalServerError", "ServiceUnavailable")
# The errors that an SDK retries, each with the class whose causes can explain it.
NATIVE_ERRORS: Final[dict[str, type[KvorumError]]] = dict.fromkeys(UNCERTAIN, OutcomeUnknown) | {
    "ThrottlingException": Overloaded,
    "ProvisionedThroughputExceededException": Throttled,
}
RETRIED: Final = tuple(NATIVE_ERRORS)
UNPROCESSED: Final = {"BatchGetItem": "UnprocessedKeys", "BatchWriteItem": "UnprocessedItems"}
SCRIPT_TIMEOUT_US: Final = 300 * SECOND
ITEM_WRITES: Final = "dynamodb attempts to write an item"  # A key of ``World.counts``.


class CallFailed(Exception):
    """The error of a call's last attempt. ``is_uncertain`` covers the earlier attempts too."""

    def __init__(self, name: str, document: object, is_uncertain: bool) -> None:
        super().__init__(name, document)
        self.name = name
        self.is_uncertain = is_uncertain


class Sdk(CoroutineClient):
    """An application that sends each attempt to a random node, as through a load balancer."""

    def __init__(self, world: World, io: SimulatedIoAdapter, timeout: int = 0) -> None:
        self._attempt_timeout = timeout or world.plan.client_timeout
        super().__init__(io, self._attempt_timeout)
        self._world = world
        self._random = world.schedule.random_for("sdk")
        self.members: list[int] = []  # If not empty, only these members are called.
        self.writes: list[WriteAttempt] | None = None  # If it is set, the attempts are added to it.
        self.progress = world.new_progress(self._attempt_timeout)

    async def call(self, operation: str, **request: Any) -> Any:
        """Return the response to a call. Raises ``CallFailed``."""
        world = self._world
        body, call_id = msgspec.json.encode(request), self.draw_id().hex()
        is_uncertain = False
        for attempt in range(1, ATTEMPTS + 1):
            write = self._note_write(operation, request)
            query = DynamoQuery(0, operation, body, call_id, attempt)
            error, document = await self._attempt(query, write.items if write else [])
            if write is not None:
                write.ended = self.now()
                write.is_certain = error not in UNCERTAIN and not document.get("UnprocessedItems")
            world.schedule.note(f"{operation} {call_id}, attempt {attempt}: {error or 'ok'}")
            world.count(f"dynamodb {error or 'ok'}")
            if not error:
                if operation in UNPROCESSED and _size(document[UNPROCESSED[operation]]) == _size(
                    request["RequestItems"]
                ):
                    world.fail(f"batch: {operation} has succeeded without processing anything")
                self.progress.reach(operation, body)
                return document
            is_uncertain |= error in UNCERTAIN
            if error not in RETRIED:
                break
            await self.sleep(self._random.randrange(FIRST_BACKOFF_US << attempt))
        raise CallFailed(error, document, is_uncertain)

    def _note_write(self, operation: str, request: dict[str, Any]) -> WriteAttempt | None:
        if self.writes is None or not (items := written_items(operation, request)):
            return None
        self.writes.append(WriteAttempt(items, request.get("ClientRequestToken", ""), self.now()))
        self._world.counts[ITEM_WRITES] += len(items)
        return self.writes[-1]

    async def insist(self, operation: str, **request: Any) -> Any:
        """Repeat a call that is safe to repeat for as long as its errors are temporary."""
        return await until_done(lambda: self.call(operation, **request))

    async def _attempt(self, query: DynamoQuery, items: list[str]) -> tuple[str, Any]:
        """Return the name of the error, which is empty on success, and the response."""
        target = self._random.choice(self.members or list(self._world.machines))
        request = ControlRequest(query, DynamoAnswer, target=target)
        request.is_write = False  # An SDK does not probe an idle connection before it writes.
        request.repeatable = False
        request.timeout = self._attempt_timeout
        began = self.now()
        # A node refuses writes for a while after a pause, or after a jump of its clock.
        text, needs = f"{query.operation} on member {target}", (Majority.OF_OWNERS,)
        call = Call(text, self._io, needs, writes=True, target=target, settle_us=FREEZE_BACKLOG.us)
        call.items = items
        for item in items:
            self._world.availability.past.item_writes[item].append(call)
        if query.operation == "TransactWriteItems":
            call.settle_us += TRANSACTION_TIMEOUT_US.value  # It waits for its earlier attempts.
        try:
            answer = await self.run(request)
        except KvorumError as error:
            self._check_promptness(query, target, began, False)
            self._world.availability.on_end(call, OutcomeUnknown(str(error)))
            return NO_RESPONSE, str(error)
        self._check_promptness(query, target, began, answer.status < 500)
        document = msgspec.json.decode(answer.body or b"{}")  # TagResource returns no body.
        name = "" if answer.status == 200 else document["__type"].rpartition("#")[2]
        world = self._world
        if name in NATIVE_ERRORS:
            # This name also reports a rate limit.
            is_limited = name == "ThrottlingException" and world.availability.past.rate_limited
            kind = Throttled if is_limited else NATIVE_ERRORS[name]
            world.availability.on_end(call, kind(f"{name}: {document}"))
        if name == "ResourceNotFoundException" and world.exemptions.use(
            world.data_loss.of_denial(world.all_machines[target])
        ):
            name = "ServiceUnavailable"
        return name, document

    def _check_promptness(self, query: DynamoQuery, target: int, began: int, ok: bool) -> None:
        liveness = self._world.liveness
        if liveness is not None and not self._world.healed:
            liveness.on_dynamodb_attempt(self._io.host, target, began, query.operation, ok)

    async def create_table(self, name: str, types: dict[str, str], **options: Any) -> None:
        """Create a table with the partition key ``id``. ``types`` has its indexes' attributes."""
        try:
            await self.insist(
                "CreateTable",
                TableName=name,
                BillingMode="PAY_PER_REQUEST",
                KeySchema=key_schema("id"),
                AttributeDefinitions=definitions({"id": "S"} | types),
                **options,
            )
        except CallFailed as failure:
            if failure.name != "ResourceInUseException":
                raise


def _size(batch: dict[str, Any]) -> int:
    return sum(len(part["Keys"] if isinstance(part, dict) else part) for part in batch.values())


def key_schema(*names: str) -> list[dict[str, str]]:
    kinds = zip(names, ("HASH", "RANGE"), strict=False)
    return [{"AttributeName": name, "KeyType": kind} for name, kind in kinds]


def definitions(types: dict[str, str]) -> list[dict[str, str]]:
    return [{"AttributeName": name, "AttributeType": kind} for name, kind in types.items()]


def run_script(
    world: World, io: SimulatedIoAdapter, script: Callable[[Sdk], Coroutine[None, None, None]]
) -> None:
    """Run the simulation until a patient application has finished on a healthy cluster."""
    sdk = Sdk(world, io, SCRIPT_TIMEOUT_US // 10)
    sdk.start(script(sdk))
    if not sdk.progress.run_until(lambda: not sdk.is_running):
        sdk.kill()
        world.fail(f"unavailable: {script.__name__} does not finish on a healthy cluster")


async def until_done(call: Callable[[], Awaitable[T]]) -> T:
    while True:
        try:
            return await call()
        except CallFailed as failure:
            if failure.name not in RETRIED:
                raise
