"""``run_trigger``, which runs a trigger inside a test or an application."""

import asyncio
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Literal

from kvorum.client.api.crdt_types import ElementTable, parts_of
from kvorum.client.sync_client import Client, Table
from kvorum.errors import BadRequest
from kvorum.triggers.delivery import TriggerResult
from kvorum.triggers.pacing import Pacing, Stopped
from kvorum.triggers.runner import BATCH_SIZE, TIMEOUT_SECONDS, Runner
from kvorum.triggers.sources.selection import source_for
from kvorum.triggers.sources.source import Start
from kvorum.triggers.state_tables import check_name
from kvorum.triggers.suspects import OnFailure, RetryPolicy
from kvorum.triggers.targets.event_filter import compile_filters
from kvorum.triggers.targets.function import FunctionTarget, check_handler
from kvorum.triggers.targets.lambda_handler import LambdaTarget, PythonFunction
from kvorum.triggers.targets.target import Target


def run_trigger(
    table: Table[Any] | ElementTable[Any],
    name: str,
    function: Callable[..., object],
    *,
    until_idle: bool = False,
    batch: bool = False,
    batch_size: int = BATCH_SIZE,
    format: Literal["change", "lambda"] = "change",
    anew: bool = False,
    skip_existing: bool = False,
    stop: threading.Event | None = None,
    retry_for_seconds: float | None = None,
    filters: Sequence[str | dict[str, Any]] = (),
    on_failure: OnFailure = "dead-letter",
) -> TriggerResult:
    """Run the trigger ``name`` in this thread, as ``kvorum trigger`` does.

    ``table`` comes from the blocking client, and its codec decodes the values. For a DynamoDB
    table, pass ``client.table("dynamodb.NAME")``. ``function`` may be a coroutine function.
    A new trigger receives all existing keys, or for a DynamoDB table, the stream's stored records.

    - ``until_idle``: return as soon as no change is left, which is what a test needs. If the
      cluster is unavailable for three request timeouts, its error is raised.
    - ``batch``: call the function with lists of up to ``batch_size`` changes.
    - ``format``: with ``"lambda"``, call ``function(event, context)`` as AWS Lambda does.
    - ``anew``: ignore the saved position, and start again as a new trigger would.
    - ``skip_existing``: deliver only the changes after the first start, as Lambda's ``LATEST``.
    - ``stop``: an event that makes the call return after the current call of the function.
    - ``retry_for_seconds``: how long a failing change is retried, which may be ``math.inf``. The
      default is 15 minutes, or five quick attempts with ``until_idle``.
    - ``filters``: Lambda filter patterns, of which a record must match one to be delivered.
    - ``on_failure``: with ``"wait"``, a failing change is retried until it succeeds, and all later
      changes wait for it. No dead letter is stored.

    An exception of the function is not raised here. It leads to retries and to a dead letter, which
    the result counts. Raises ``TriggerFailed`` after 20 dead letters in a row, or if the call for
    one change keeps outlasting the lease.
    """
    if not isinstance(table, Table | ElementTable):
        raise BadRequest(
            "run_trigger needs a table of the blocking client, such as "
            f"kvorum.connect().table(NAME), not a {type(table).__name__}"
        )
    check_name(name)
    if format not in ("change", "lambda"):
        raise BadRequest(f'format={format!r}: must be "change" or "lambda"')
    if type(batch_size) is not int or batch_size < 1:
        raise BadRequest(f"batch_size={batch_size!r}: must be a positive integer")
    if retry_for_seconds is not None and not (
        type(retry_for_seconds) in (int, float) and retry_for_seconds > 0
    ):
        raise BadRequest(f"retry_for_seconds={retry_for_seconds!r}: must be a positive number")
    if on_failure not in ("dead-letter", "wait"):
        raise BadRequest(f'on_failure={on_failure!r}: must be "dead-letter" or "wait"')
    if on_failure == "wait" and retry_for_seconds is not None:
        raise BadRequest('on_failure="wait" retries without a limit, so omit retry_for_seconds')
    if filters and format != "lambda":
        raise BadRequest('filters apply to Lambda events, so they need format="lambda"')
    predicates = compile_filters(filters)
    check_handler(function, parameters_of(format, batch))
    if _is_in_event_loop():
        raise BadRequest(
            "run_trigger would block this event loop; write `await "
            "asyncio.to_thread(run_trigger, ...)`"
        )
    runtime, table_name, codec = parts_of(table)
    client: Client = runtime.client
    pacing = Pacing(client, stop or threading.Event(), until_idle)
    start = Start(anew, skip_existing)
    target: Target
    try:
        source = pacing.despite_outages(partial(source_for, client, table_name, name, codec, start))
        if format == "lambda":
            handler = PythonFunction(function, name, TIMEOUT_SECONDS)
            target = LambdaTarget(handler, source, predicates)
        else:
            target = FunctionTarget(function, source, batch)
        runner = Runner(source, target, pacing, batch_size if batch or format == "lambda" else 1)
        runner.prepare()
    except Stopped:
        return TriggerResult()
    return runner.run(until_idle, RetryPolicy.of(retry_for_seconds, until_idle, on_failure))


def parameters_of(format: str, batch: bool) -> tuple[str, ...]:
    """Return the names of the arguments with which a handler is called."""
    return ("event", "context") if format == "lambda" else ("changes" if batch else "change",)


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
