"""Makes responses look partial, and notes whether the program asks for the rest.

Strict mode's short pages and unprocessed writes fail correct tests, such as one that scans a table
to count its items, or fills it with a batch. The probes here take nothing away from such a test. A
page has all its items and also a LastEvaluatedKey, and a write that is reported as unprocessed has
been applied. Only BatchGetItem must withhold items, because a retry would duplicate them.
"""

import re
from collections.abc import Hashable, Iterator
from pathlib import Path
from threading import Lock
from typing import Any, Final, NamedTuple
from urllib.parse import quote

import msgspec

from kvorum.dynamodb.check.command.calls import Call, call_of
from kvorum.dynamodb.check.command.forwarding import TARGET, Document, Request, Response, Send
from kvorum.dynamodb.check.command.script_functions import function_at
from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator import request_headers
from kvorum.dynamodb.emulator.behaviors import Behavior

EQUALITY: Final = re.compile(r"(?<![<>])=")
UNPROCESSED: Final = {"BatchGetItem": "UnprocessedKeys", "BatchWriteItem": "UnprocessedItems"}
# The operations with which a program can also send one part of a batch again, and their member.
SINGLE: Final = {"GetItem": "Key", "PutItem": "Item", "DeleteItem": "Key"}


class _Exchange(NamedTuple):
    """A request that is being answered."""

    call: Call
    request: Request
    document: Document
    worker: str
    send: Send


class Probes:
    """Intercepts the calls of a check. ``respond`` may be called from any thread."""

    def __init__(self, root: Path, accepted: AcceptedFindings) -> None:
        self._root = root
        self._accepted = accepted
        self._lock = Lock()
        self.calls: list[Call] = []  # All calls of the program.
        self.lines: dict[str, Line] = {}  # By the caller that explanations repeat.
        # The calls that wait for each follow-up, by the worker. The latest call is last.
        self._waiting: dict[tuple[str, Hashable], list[Call]] = {}
        self._last_probed: dict[tuple[str, bytes], Call] = {}  # By the worker and the body.
        # For each worker, the body of its last Query or Scan, and the deletes that have followed.
        self._last_read: dict[str, tuple[bytes, list[Call]]] = {}
        self._retried_twice: set[Hashable] = set()
        self._key_counts: dict[str, int] = {}  # By table.

    def respond(self, request: Request, worker: str, send: Send) -> Response:
        try:
            document = msgspec.json.decode(request.body, type=Document)
            call = call_of(request, document, self._root)
            follow_ups = [*_follow_ups(call.operation, document)]
        except (msgspec.DecodeError, AttributeError, LookupError, TypeError, ValueError):
            return send(request)  # It is compressed, or malformed, which the node will report.
        if call.is_exempt:
            return send(request.exempt())
        with self._lock:
            self.calls.append(call)
            accepted = self._accepted.behaviors(call.places)
            earlier = self._last_probed.get((worker, request.body))
            # A repeated batch may be a retry of the whole batch, which must succeed in the end. It
            # may also be the call of another test, which must not excuse the earlier call.
            is_repeated = bool(
                earlier and earlier.missing_follow_ups and earlier.entry == call.entry
            )
            self._note_rechecks(call, request.body, worker)
            for follow_up in follow_ups:
                waiting = self._waiting.get((worker, follow_up))
                if waiting and waiting[-1] is not earlier:
                    partial = waiting.pop()
                    partial.missing_follow_ups -= 1
                    partial.is_continued |= partial.entry == call.entry
        exchange = _Exchange(call, self._labeled(request, call, accepted), document, worker, send)
        if call.behavior is None or call.behavior in accepted:
            return send(exchange.request)
        if call.behavior is Behavior.SHORT_PAGES:
            return self._read_page(exchange)
        return self._run_batch(exchange, is_repeated)

    def _note_rechecks(self, call: Call, body: bytes, worker: str) -> None:
        """Recognize a loop that reads and deletes items until there are none."""
        last_body, deletes = self._last_read.get(worker, (b"", []))
        if call.details == "DeleteRequest":
            deletes.append(call)
        elif call.behavior is Behavior.SHORT_PAGES:
            self._last_read[worker] = body, []
            if body == last_body and any(
                function_at(one).is_in_loop for one in call.lines_of_program
            ):
                for batch in deletes:
                    batch.is_rechecked = batch.entry == call.entry

    def _labeled(self, request: Request, call: Call, accepted: frozenset[Behavior]) -> Request:
        if call.lines:
            self.lines[call.lines[0].caller] = call.lines[0]
            caller = quote(call.lines[0].caller, "/:", errors="replace")
            request = request.with_header(request_headers.CALLER, caller)
        if accepted:
            request = request.with_header(request_headers.WITHOUT, ",".join(sorted(accepted)))
        return request

    def _expect(self, exchange: _Exchange, follow_up: Document) -> None:
        """Wait for the parts of the request that asks for the rest of a partial response."""
        with self._lock:
            for one in _follow_ups(exchange.call.operation, follow_up):
                exchange.call.was_partial = True
                exchange.call.missing_follow_ups += 1
                self._waiting.setdefault((exchange.worker, one), []).append(exchange.call)

    def _read_page(self, exchange: _Exchange) -> Response:
        call, request, document, _, send = exchange
        response = send(request)
        if response.status != 200:
            return response
        page = response.document
        scanned, key = page["ScannedCount"], page.get("LastEvaluatedKey")
        call.has_succeeded = True
        if call.has_limit:
            call.needs_one_page = not call.has_filter
            return response
        call.needs_one_page = scanned <= 1 and self._names_primary_key(exchange)
        # A watched response needs no key, which would fail a test that expects none. A single item
        # is mostly the result of a lookup, and not a part of a collection.
        if key is None and not call.watch_id and scanned > 1:
            # The node returns a key whenever a page reaches its Limit.
            limited = send(request.with_document(document | {"Limit": scanned}))
            if limited.status == 200 and limited.document.get("Items") == page.get("Items"):
                response, key = limited, limited.document.get("LastEvaluatedKey")
                call.was_changed = key is not None
        if key is not None:
            self._expect(exchange, document | {"ExclusiveStartKey": key})
        return response

    def _names_primary_key(self, exchange: _Exchange) -> bool:
        """Return whether a request is a Query that can never have more than one item."""
        document, table = exchange.document, exchange.document["TableName"]
        if exchange.call.operation != "Query" or document.get("IndexName"):
            return False
        if table not in self._key_counts:
            request = exchange.request.with_header(TARGET, "DynamoDB_20120810.DescribeTable")
            response = exchange.send(request.with_document({"TableName": table}))
            if response.status != 200:
                return False
            self._key_counts[table] = len(response.document["Table"]["KeySchema"])
        legacy = (document.get("KeyConditions") or {}).values()
        count = len(EQUALITY.findall(document.get("KeyConditionExpression") or ""))
        count += len([one for one in legacy if one["ComparisonOperator"] == "EQ"])
        return count == self._key_counts[table]

    def _run_batch(self, exchange: _Exchange, is_repeated: bool) -> Response:
        call, request, document, worker, send = exchange
        response = send(request)  # Only the whole batch shows whether the request is valid.
        if response.status != 200:
            return response
        call.has_succeeded = True
        member, parts = UNPROCESSED[call.operation], [*_parts(document["RequestItems"])]
        unprocessed = response.document.get(member)
        if not unprocessed and not is_repeated and len(parts) > 1:
            kept = len(parts) - self._unprocessed_count(call, len(parts))
            if call.operation == "BatchGetItem":
                first = {"RequestItems": _request_items(document, parts[:kept])}
                response = send(request.with_document(document | first))
                if response.status != 200:
                    return response
            unprocessed = _request_items(document, parts[kept:])
            result = response.document | {member: unprocessed}
            if call.operation == "BatchGetItem":
                result["Responses"] = {table: [] for table in unprocessed} | result["Responses"]
            response, call.was_changed = response.with_document(result), True
            self._last_probed[worker, request.body] = call
        if unprocessed:
            self._expect(exchange, {"RequestItems": unprocessed})
        return response

    def _unprocessed_count(self, call: Call, size: int) -> int:
        """Make the first larger batch of each place need two retries, as strict mode does."""
        place = call.subject, *call.lines
        with self._lock:
            if size <= 2 or place in self._retried_twice:
                return 1
            self._retried_twice.add(place)
            return 2


def _parts(request_items: Document) -> Iterator[tuple[str, Any]]:
    """Yield the table and the key or write of each part of a batch."""
    for table, member in request_items.items():
        yield from ((table, part) for part in (member if type(member) is list else member["Keys"]))


def _request_items(batch: Document, parts: list[tuple[str, Any]]) -> Document:
    """Return the member RequestItems for some parts of a batch."""
    members = dict[str, Any]()
    for table, part in parts:
        member = batch["RequestItems"][table]
        if type(member) is list:
            members.setdefault(table, []).append(part)
        else:
            members.setdefault(table, member | {"Keys": []})["Keys"].append(part)
    return members


def _follow_ups(operation: str, request: Document) -> Iterator[Hashable]:
    """Yield a value for each part of a request that may ask for the rest of a partial response."""
    if start := request.get("ExclusiveStartKey"):
        yield operation, request["TableName"], _canonical(start)
    elif operation in SINGLE:
        yield operation, request["TableName"], _canonical(request[SINGLE[operation]])
    elif operation in UNPROCESSED:
        for table, part in _parts(request["RequestItems"]):
            if operation == "BatchGetItem":
                yield "GetItem", table, _canonical(part)
            elif put := part.get("PutRequest"):
                yield "PutItem", table, _canonical(put["Item"])
            else:
                yield "DeleteItem", table, _canonical(part["DeleteRequest"]["Key"])


def _canonical(item: Document) -> bytes:
    return msgspec.json.encode(item, order="sorted")
