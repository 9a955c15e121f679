"""Requests that list, show, create, change and drop tables.

Each request is translated into the control message that a native client would send.
"""

import re
from typing import Any, Final

import msgspec

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import require_json
from kvorum.api.http.query_string import parse_query
from kvorum.api.rest.base_request import NodeRequest
from kvorum.api.rest.headers import refuse_conditions
from kvorum.api.rest.request_schemas import decode_table
from kvorum.api.rest.response_schemas import Tables, table_document
from kvorum.api.rest.responses import answer_problem
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.client.inspection_results import describe_tables
from kvorum.errors import BAD_REQUEST
from kvorum.model.table_options import FIXED_AT_CREATION
from kvorum.protocol.connections.audit import AuditedChange, arguments_of
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import (
    ControlRefused,
    Message,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
)

SETTINGS_BYTES_MAX: Final = 65_536
_ID: Final = re.compile(rb"[0-9a-fA-F]{16}")
JSON_FIELDS: Final = b"Content-Type: application/json\r\nCache-Control: no-cache\r\n"


def json_answer(status: int, document: object) -> HttpResponse:
    body = msgspec.json.encode(document) + b"\n"
    return HttpResponse(status, JSON_FIELDS, body, compressible=True)


class TableManagementRequest(NodeRequest):
    """The base class of requests that manage tables."""

    __slots__ = ("_change", "name")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        self.name = head.table.decode("utf-8", "backslashreplace")
        self._change: AuditedChange | None = None

    @override
    def begin(self) -> None:
        # The table is not looked up here, because the node reports a missing table itself.
        self._send_next()

    @override
    def _on_authorized(self, access: Access, caller: Caller, message: Any) -> None:
        if access.is_change(message):
            method = self._head.method.decode("latin-1")
            self._change = access.audit.begin(caller, method, self.name, arguments_of(message))

    @override
    def cancel(self) -> None:
        super().cancel()
        if self._change is not None:
            self._change.on_disconnect()

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        if self._change is not None:
            self._change.on_response(frame[LENGTH_BYTES:])
        super().on_answer(number, frame)

    @override
    def on_message(self, message: Message) -> None:
        if self._change is not None:
            self._change.on_response(message)
        if isinstance(message, TableAnswer):
            self.finish(self.answer(message))
        else:
            super().on_message(message)

    def answer(self, message: TableAnswer) -> HttpResponse:
        return json_answer(200, self.documents(message)[0])

    def documents(self, message: TableAnswer) -> list[Any]:
        return [table_document(table, self.api.names.of) for table in describe_tables(message)]


class GetTableRequest(TableManagementRequest):
    """``GET /tables/NAME``. If two tables have the name, shows the one that serves requests."""

    __slots__ = ()

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        parse_query(head.query, ())

    @override
    def _send_next(self) -> None:
        self._send(TableQuery(0, self.name))


class ListTablesRequest(GetTableRequest):
    """``GET /tables``: lists the tables that the caller may see."""

    __slots__ = ()

    @override
    def _send_next(self) -> None:
        self._send(TableList(0))

    @override
    def answer(self, message: TableAnswer) -> HttpResponse:
        tables = Tables(self.documents(message))
        if message.is_unconfirmed:
            tables.may_miss_acknowledged = True
        return json_answer(200, tables)


class TableChange(TableManagementRequest):
    """``PUT /tables/NAME`` creates a table, and ``PATCH`` changes its settings."""

    __slots__ = ("_creates", "_existed")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        parse_query(head.query, ())
        refuse_conditions(head.headers)
        self.body_bytes_max = SETTINGS_BYTES_MAX
        self._creates = head.method == b"PUT"
        self._existed = False  # Whether the table already existed before this PUT.
        length = head.headers.get(b"content-length", b"0")
        if b"transfer-encoding" in head.headers or int(length):
            require_json(head.headers)

    @override
    def _send_next(self) -> None:
        options, limits = decode_table(self.body)
        if self._creates:
            self._existed = self.api.table_named(self.name) is not None
            self._send(TableCreate.of(self.name, options, limits))
        elif fixed := [name for name in FIXED_AT_CREATION if name in options]:
            raise HttpProblem(
                "bad_body",
                f"the {fixed[0]} of a table cannot be changed after the table is created",
            )
        else:
            self._send(TableSet.of(self.name, options, limits))

    @override
    def on_message(self, message: Message) -> None:
        if self._existed and isinstance(message, ControlRefused) and message.code == BAD_REQUEST:
            self.finish(answer_problem("table_exists", message.text))
        else:
            super().on_message(message)

    @override
    def answer(self, message: TableAnswer) -> HttpResponse:
        created = self._creates and not self._existed
        return json_answer(201 if created else 200, self.documents(message)[0])


class DropTableRequest(TableManagementRequest):
    """``DELETE /tables/NAME``. If two tables have the name, the parameter ``id`` selects one."""

    __slots__ = ("_table_id",)

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        refuse_conditions(head.headers)
        digits = parse_query(head.query, ("id",)).get("id")
        # An empty id is rejected too. A client that sends an id means a specific table, so the
        # request must not fall back to the name.
        if digits is not None and _ID.fullmatch(digits) is None:
            raise HttpProblem(
                "bad_query", "id must consist of 16 hexadecimal digits, as shown by GET /tables"
            )
        self._table_id = bytes.fromhex((digits or b"").decode())

    @override
    def _send_next(self) -> None:
        self._send(TableDrop(0, self.name, self._table_id))

    @override
    def answer(self, message: TableAnswer) -> HttpResponse:
        return HttpResponse(204, b"")
