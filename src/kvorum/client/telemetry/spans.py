"""Creates an OpenTelemetry span for each operation of a client.

This module is imported only if tracing is switched on. It replaces the methods that run requests on
that client's runtime, so that other clients do not even have to check whether tracing is on.

Spans contain no keys or values. That is also why they have only the class of an exception: its
message can quote both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final

from opentelemetry.trace import INVALID_SPAN, Span, SpanKind, StatusCode, TracerProvider, get_tracer

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.multi_request import Update
from kvorum.client.ops.requests import Request
from kvorum.client.telemetry.operation_names import operation_name
from kvorum.client.telemetry.untraced import is_untraced
from kvorum.errors import BadRequest, Conflict, KvorumError

Batch = Iterable[Request[Any] | KvorumError]

# The operations that have a bulk method, such as ``get_many``.
BULK_OPERATIONS: Final = ("get", "set", "put", "delete")


class Spans:
    """Starts spans, with the attribute names of OpenTelemetry's conventions for databases."""

    def __init__(self, provider: object, version: str) -> None:
        """``provider`` is a ``TracerProvider``, or None for the global one."""
        if provider is not None and not isinstance(provider, TracerProvider):
            raise BadRequest(
                f"tracing={provider!r}: must be True, False or an OpenTelemetry TracerProvider"
            )
        self._tracer = get_tracer("kvorum", version, provider)

    def instrument(self, runtime: Any) -> None:
        """Trace the operations of a blocking client."""
        run, run_many, run_update = runtime.run, runtime.run_many, runtime.run_update

        def traced_run(request: Request[Any]) -> Any:
            with self._request_span(request):
                return run(request)

        def traced_run_many(batch: Batch, *arguments: Any, **options: Any) -> list[Any]:
            with self._batch_span(batch) as span:
                results = run_many(_described(span, batch), *arguments, **options)
                return _with_errors_recorded(span, results)

        def traced_run_update(update: Update[Any]) -> Any:
            with self._span("update", update.request.table):
                return run_update(update)

        _replace_methods(runtime, traced_run, traced_run_many, traced_run_update)

    def instrument_async(self, runtime: Any) -> None:
        """Trace the operations of an asyncio client."""
        run, run_many, run_update = runtime.run, runtime.run_many, runtime.run_update

        async def traced_run(request: Request[Any]) -> Any:
            with self._request_span(request):
                return await run(request)

        async def traced_run_many(batch: Batch, *arguments: Any, **options: Any) -> list[Any]:
            with self._batch_span(batch) as span:
                results = await run_many(_described(span, batch), *arguments, **options)
                return _with_errors_recorded(span, results)

        async def traced_run_update(update: Update[Any]) -> Any:
            with self._span("update", update.request.table):
                return await run_update(update)

        _replace_methods(runtime, traced_run, traced_run_many, traced_run_update)

    def _request_span(self, request: Request[Any]) -> AbstractContextManager[Span]:
        if is_untraced.get() or _is_long_poll(request):
            return nullcontext(INVALID_SPAN)
        return self._span(operation_name(request), request.table, request)

    def _batch_span(self, batch: Batch) -> AbstractContextManager[Span]:
        if is_untraced.get() or (isinstance(batch, list) and all(map(_is_long_poll, batch))):
            return nullcontext(INVALID_SPAN)  # This span records nothing.
        return self._span("batch")

    @contextmanager
    def _span(
        self, operation: str, table: str = "", request: Request[Any] | None = None
    ) -> Iterator[Span]:
        attributes = {"db.system.name": "kvorum", **_attributes(operation, table)}
        span = self._tracer.start_span(
            _span_name(operation, table), kind=SpanKind.CLIENT, attributes=attributes
        )
        try:
            yield span
        except Exception as error:
            _record_error(span, error)
            raise
        finally:
            if request is not None and request.connection is not None:
                host, port = request.connection.address
                span.set_attributes({"server.address": host, "server.port": port})
            span.end()


def _is_long_poll(request: object) -> bool:
    """Long polls get no spans: an idle consumer repeats them, and their duration means nothing."""
    return isinstance(request, ControlRequest) and request.is_long_poll


def _replace_methods(runtime: Any, *methods: Callable[..., Any]) -> None:
    runtime.run, runtime.run_many, runtime.run_update = methods


def _span_name(operation: str, table: str) -> str:
    return f"{operation} {table}" if table else operation


def _attributes(operation: str, table: str) -> dict[str, str]:
    return {"db.operation.name": operation} | ({"db.collection.name": table} if table else {})


def _described(span: Span, batch: Batch) -> Batch:
    """Yield the items of a batch, and name the span after its first request.

    The batch cannot be inspected in advance, because it may be too large to hold in memory.
    """
    size = 0
    is_named = False
    for item in batch:
        size += 1
        if not is_named and isinstance(item, Request):
            is_named = True
            operation = operation_name(item)
            operation += "_many" if operation in BULK_OPERATIONS else ""
            span.update_name(_span_name(operation, item.table))
            span.set_attributes(_attributes(operation, item.table))
        yield item
    if size != 1:  # OpenTelemetry does not regard a single operation as a batch.
        span.set_attribute("db.operation.batch.size", size)


def _with_errors_recorded(span: Span, results: list[Any]) -> list[Any]:
    """Record the most serious error among the results of a batch, and return the results."""
    errors = [result for result in results if isinstance(result, KvorumError)]
    if errors:
        _record_error(span, min(errors, key=lambda error: isinstance(error, Conflict)))
    return results


def _record_error(span: Span, error: Exception) -> None:
    # A failed condition is a normal response, so it should not count toward error rates.
    if isinstance(error, Conflict):
        span.set_attribute("kvorum.conflict", True)
    else:
        span.set_attribute("error.type", type(error).__name__)
        span.set_status(StatusCode.ERROR)
