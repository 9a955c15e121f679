"""Imports into a DynamoDB table by converting rows to items and writing them in batches."""

import re
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import DecodeError, Raw
from msgspec.json import Decoder, encode

from kvorum.base.overrides import override
from kvorum.client.dynamodb import DynamoRequest, ItemTable, body_of, error_of
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import new_call_id, run_operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.schema.key_encoding import KeyAttribute, KeySchema
from kvorum.dynamodb.operations.store.index_maintenance import expiry_of
from kvorum.errors import CommandFailed, KvorumError, SettingsInvalid
from kvorum.importer.csv_records import Escape
from kvorum.importer.data_warnings import MISSING_NUMBERS, DataWarnings
from kvorum.importer.dynamodb_csv import Cells, read_items
from kvorum.importer.export_format import FormatName
from kvorum.importer.foreign_formats import (
    INCREMENTAL_EXPORT,
    JSON_NUMBER,
    Fields,
    is_typed,
    without_request_wrapper,
)
from kvorum.importer.readers import NOT_UTF8, BadRow, listed, read_documents
from kvorum.importer.row_mapping import Columns, Row, RowValue, detect_format
from kvorum.importer.writer import ImportProgress, RefusedRow, RowWriter
from kvorum.model.dynamodb_names import PREFIX

BATCH_ITEMS: Final = 100
# The target size of a batch of items. Every node accepts requests of this size, whatever its
# settings.
BATCH_BYTES: Final = 48 << 10
ROWS_PER_ROUND: Final = 400  # The number of rows that are split into batches and sent together.
BATCHES_IN_FLIGHT: Final = 4
DELETES_IN_FLIGHT: Final = 100
_ION: Final = re.compile(r"\s*(?:\$ion_1_0|\{\s*Item\s*:)")
_object: Final = Decoder(dict[str, Raw]).decode
_list: Final = Decoder(list[Raw]).decode
_key_value: Final = Decoder(dict[str, str]).decode


def check_columns(table: ItemTable, columns: Columns, has_value: bool) -> None:
    """Raise ``SettingsInvalid`` if an option contradicts the table's definition."""
    name = PREFIX + table.name
    if has_value:
        raise SettingsInvalid(
            f"--value cannot be used, because {name} is a DynamoDB table and each row is a "
            "whole item"
        )
    if columns.expires_at in columns.chosen:
        raise SettingsInvalid(
            f"--expires-at cannot be used, because {name} is a DynamoDB table. Set its expiry "
            "attribute with UpdateTimeToLive"
        )
    keys = [key for key, _ in table.keys]
    for position, column in enumerate((columns.key, columns.sort_key)):
        if column in columns.chosen and keys[position : position + 1] != [column]:
            raise SettingsInvalid(
                f"{('--key', '--sort-key')[position]} {column}: the key attributes of {name} are "
                f"{listed(keys)}. Omit this option"
            )


class TableTypes(NamedTuple):
    """The attributes whose types a table defines."""

    keys: dict[str, str]  # The type of each key attribute of the table and of its indexes.
    expiry: str = ""  # The time-to-live attribute, which must be a number to have an effect.


def read_types(client: Client, table: ItemTable) -> TableTypes:
    def describe(operation: str) -> Any:
        return msgspec.json.decode(run_operation(client, operation, {"TableName": table.name}))

    definitions = describe("DescribeTable")["Table"]["AttributeDefinitions"]
    expiry = describe("DescribeTimeToLive")["TimeToLiveDescription"]
    is_enabled = expiry["TimeToLiveStatus"] in ("ENABLED", "ENABLING")
    return TableTypes(
        {one["AttributeName"]: one["AttributeType"] for one in definitions},
        expiry["AttributeName"] if is_enabled else "",
    )


class ConvertedRow(Row):
    """An item from CSV or plain JSON. If it does not fit an index, that is a mistake in the file.

    An item in DynamoDB JSON is accepted anyway, because it may be older than the index.
    """


class ItemReader:
    """Reads DynamoDB JSON, plain JSON or CSV as the items of one table."""

    def __init__(
        self, table: ItemTable, types: TableTypes, numbers: tuple[str, ...], warnings: DataWarnings
    ) -> None:
        self._key_types = dict(table.keys)
        attributes = tuple(KeyAttribute(*key) for key in table.keys)
        self._schema = KeySchema(attributes[:1], attributes[1:])
        self._types = types
        self._numbers = numbers
        self._warnings = warnings

    def rows(
        self, lines: Iterator[str], kind: FormatName | None, escape: Escape | None = None
    ) -> Iterator[Row | BadRow]:
        """Yield a row for each item. The row's only value is the item in DynamoDB JSON."""
        first = list(islice(lines, 1))
        if first and _ION.match(first[0]):
            raise CommandFailed(
                "the file is in Amazon Ion format, which is not supported. Export the table "
                "as DYNAMODB_JSON"
            )
        file_format, lines = detect_format(chain(first, lines), kind)
        if file_format is None:
            return
        records: Iterator[tuple[int, Fields | Cells] | BadRow]
        if file_format == "csv":
            scalars = {*self._types.keys, self._types.expiry}
            records = read_items(
                lines, self._key_types, self._numbers, scalars, self._warnings, escape
            )
        else:
            records = read_documents(lines, self._warnings, self._items_in)
        for record in records:
            yield record if isinstance(record, BadRow) else self._row(*record)

    def _items_in(self, document: Fields) -> Iterable[Fields]:
        """Return the items in a JSON document, which may be a wrapper that AWS tools write."""
        fields: dict[str, Any] = without_request_wrapper(document)
        first = next(iter(fields.values()), Raw(b"null"))
        if fields.keys() >= self._key_types.keys() and not _wraps_item(fields):
            return [document]
        if fields.keys() == {"Item"}:  # The document is a line from a DynamoDB export to S3.
            return [{**_object(first)}]
        # The document is the output of "aws dynamodb scan" or "aws dynamodb query".
        if "Items" in fields:
            return [{**_object(item)} for item in _list(fields["Items"])]
        if "Responses" in fields and len(tables := _object(fields["Responses"])) == 1:
            return [{**_object(item)} for item in _list(*tables.values())]
        if {"Keys", "Metadata"} <= fields.keys():
            raise ValueError(INCREMENTAL_EXPORT)
        # The document is the input of "aws dynamodb batch-write-item".
        if len(fields) == 1 and b'Request"' in bytes(first)[:100]:
            requests = [_object(request) for request in _list(first)]
            if any(request.keys() != {"PutRequest"} for request in requests):
                raise ValueError("the batch contains requests other than PutRequest")
            return [{**_object(_object(put["PutRequest"]).get("Item", b""))} for put in requests]
        return [document]

    def _row(self, line: int, fields: Fields | Cells) -> Row | BadRow:
        if missing := [name for name in self._key_types if name not in fields]:
            return BadRow(
                line, f"the item lacks the key attribute {listed(missing)}; it has {listed(fields)}"
            )
        try:
            item: dict[str, Any] = fields
            # The key attributes show whether this is DynamoDB JSON or plain JSON. In DynamoDB JSON,
            # every attribute is an object such as {"S": "a"}, whereas a key in plain JSON is never
            # an object.
            is_typed_item = all(_has_type(fields[name]) for name in self._key_types)
            if not is_typed_item:
                item = {
                    name: value
                    for name, field in fields.items()
                    if (value := self._attribute(name, field)) is not None
                }
            key = {name: _key_value(encode(item[name])) for name in self._key_types}
            self._warn_about(line, key, item)
            if is_typed_item:
                self._note_unindexed(line, item)
            kind = Row if is_typed_item else ConvertedRow
            return kind(line, *self._schema.key_in(key), [RowValue(encode(item), "", 0)])
        except Failure as failure:
            return BadRow(line, failure.message)
        except UnicodeEncodeError:
            return BadRow(line, NOT_UTF8)
        except (DecodeError, ValueError, RecursionError) as error:
            return BadRow(line, str(error))

    def _warn_about(self, line: int, key: dict[str, dict[str, str]], item: dict[str, Any]) -> None:
        for value in key.values():
            self._warnings.check_key(line, value.get("S", "").encode())
        name = self._types.expiry
        if name in item and not _is_expiry(json := encode(item[name])):
            text = (
                f"the item will never expire, because its time-to-live attribute {name!r} is "
                f"{json.decode()[:60]} instead of a recent or future time in seconds since 1970"
            )
            self._warnings.note("expiry", line, text)

    def _note_unindexed(self, line: int, item: dict[str, Any]) -> None:
        for name, kind in self._types.keys.items():
            if name in item and name not in self._key_types:
                json = encode(item[name])
                match msgspec.json.decode(json):
                    case dict(value) if not value.get(kind):
                        text = (
                            f"the item is left out of the indexes on {name!r}, because that "
                            f"attribute is {json.decode()[:60]} instead of a non-empty {kind}"
                        )
                        self._warnings.note(f"unindexed {name}", line, text)

    def _attribute(
        self, name: str, field: str | bytes | Raw | dict[str, Any]
    ) -> dict[str, Any] | None:
        """Convert a CSV cell or a plain JSON field to an attribute value, or None to omit it."""
        if isinstance(field, dict):
            value = field
        else:
            value = self._converted(
                name, {"S": field} if isinstance(field, str) else _typed(bytes(field))
            )
        # An index key cannot be null. An item without it is just not in the index.
        is_index_key = name in self._types.keys and name not in self._key_types
        return None if is_index_key and "NULL" in value else value

    def _converted(self, name: str, value: dict[str, Any]) -> dict[str, Any]:
        """Give a string or a number the type that the table or ``--numbers`` asks for."""
        text = value.get("S", value.get("N"))
        if text is None:
            return value
        word = text.strip()
        is_number = name in self._numbers or (
            name == self._types.expiry and (word in MISSING_NUMBERS or JSON_NUMBER.fullmatch(word))
        )
        kind = self._types.keys.get(name, "N" if is_number else "")
        if kind != "N":
            return {kind: text} if kind else value
        is_missing = word in MISSING_NUMBERS and name not in self._key_types
        return {"NULL": True} if is_missing else {"N": word}


class Deletion(Row):
    """A row that deletes an item. Its only value is the item's key in DynamoDB JSON."""


class ChangeReader(ItemReader):
    """Reads a data file of an incremental export, which has the last change of each item."""

    @override
    def rows(
        self, lines: Iterator[str], kind: FormatName | None, escape: Escape | None = None
    ) -> Iterator[Row | BadRow]:
        for record in read_documents(lines, self._warnings, lambda document: [document]):
            yield record if isinstance(record, BadRow) else self._change(*record)

    def _change(self, line: int, fields: Fields) -> Row | BadRow:
        try:
            # A delete has no new image, with either view type.
            image: Fields = {**_object(fields.get("NewImage") or fields["Keys"])}
        except (KeyError, DecodeError):
            return BadRow(line, "a change must have the object Keys, and may have a NewImage")
        row = self._row(line, image)
        if isinstance(row, BadRow) or "NewImage" in fields:
            return row
        return Deletion(line, row.key, row.sort_key, row.values)


def _is_expiry(json: bytes) -> bool:
    """Return whether an attribute value makes its item expire, or clearly asks for no expiry."""
    match msgspec.json.decode(json):
        case {"NULL": _} | {"N": "0"}:
            return True
        case {"N": str(number)} if JSON_NUMBER.fullmatch(number):
            return expiry_of({"at": {"N": f"{float(number):f}"}}, "at", int(time.time())) > 0
    return False


def _has_type(field: object) -> bool:
    return isinstance(field, Raw) and is_typed(field)


def _wraps_item(fields: Fields) -> bool:
    """Return whether a document is the wrapper ``{"Item": ...}`` around an item.

    The result is correct even if the table has a key attribute named ``Item``.
    """
    item = fields.get("Item")
    is_object = isinstance(item, Raw) and bytes(item)[:1] == b"{"
    return len(fields) == 1 and is_object and not _has_type(item)


def _typed(json: bytes) -> dict[str, Any]:
    """Convert plain JSON to a DynamoDB attribute value. Numbers keep all of their digits."""
    match json[:1]:
        case b'"':
            return {"S": msgspec.json.decode(json)}
        case b"{":
            return {"M": {name: _typed(bytes(element)) for name, element in _object(json).items()}}
        case b"[":
            return {"L": [_typed(bytes(element)) for element in _list(json)]}
        case b"t" | b"f":
            return {"BOOL": json == b"true"}
        case b"n":
            return {"NULL": True}
    return {"N": json.decode()}


class ItemWriter(RowWriter):
    """Writes rows as DynamoDB items, with the retries and counting of the base class."""

    def __init__(
        self,
        client: Client,
        request: dict[str, Any],
        done: ImportProgress,
        show: Callable[[int], object],
        notify: Callable[[str], object],
    ) -> None:
        """``request`` holds the parameters of ``LoadItems`` other than the items."""
        super().__init__(client, PREFIX + request["TableName"], False, done, show, notify)
        self._request = request

    @override
    def _write_once(self, rows: Iterator[Row]) -> list[RefusedRow]:
        refused: dict[tuple[bytes, bytes], RefusedRow] = {}
        while latest := {(row.key, row.sort_key): row for row in islice(rows, ROWS_PER_ROUND)}:
            for key in latest.keys() & refused.keys():
                # Cancel the retry of an earlier row with the same key, because that retry would
                # overwrite this newer row.
                del refused[key]
            deletions = [row for row in latest.values() if isinstance(row, Deletion)]
            for row, error in self._delete(deletions) if deletions else ():
                refused[row.key, row.sort_key] = row, error
            batches = [
                batch
                for kind in (Row, ConvertedRow)
                for batch in _batches(row for row in latest.values() if type(row) is kind)
            ]
            requests = [self._batch_request(batch) for batch in batches]
            responses = self._client.runtime.run_many(requests, True, BATCHES_IN_FLIGHT)
            for batch, response in zip(batches, responses, strict=True):
                for row, error in self._count_outcomes(batch, self._outcomes(response, len(batch))):
                    refused[row.key, row.sort_key] = row, error
        return list(refused.values())

    def _delete(self, rows: list[Deletion]) -> list[RefusedRow]:
        keys = [self._request | {"Key": Raw(row.values[0].data)} for row in rows]
        requests = [DynamoRequest("DeleteItem", key, new_call_id()) for key in keys]
        responses = self._client.runtime.run_many(requests, True, DELETES_IN_FLIGHT)
        return self._count_outcomes([*rows], [self._body(response) for response in responses])

    @override
    def _count(self, row: Row) -> None:
        if isinstance(row, Deletion):
            self.done.deleted += 1
        else:
            super()._count(row)

    def _body(self, response: Any) -> bytes | KvorumError:
        if isinstance(response, KvorumError):
            return response
        try:
            return body_of(response, self._request["TableName"])
        except KvorumError as error:
            return error

    def _batch_request(self, batch: list[Row]) -> DynamoRequest:
        items = [Raw(row.values[0].data) for row in batch]
        members = {"Items": items, "AllowsUnindexed": type(batch[0]) is Row}
        return DynamoRequest("LoadItems", self._request | members, new_call_id())

    def _outcomes(self, response: Any, count: int) -> list[KvorumError | None]:
        """Return None or an error for each item of a batch."""
        if isinstance(body := self._body(response), KvorumError):
            return [body] * count
        name, documents = self._request["TableName"], msgspec.json.decode(body)
        return [None if document is None else error_of(document, name) for document in documents]


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    batch: list[Row] = []
    size = 0
    for row in rows:
        length = len(row.values[0].data)
        if batch and (len(batch) == BATCH_ITEMS or size + length > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(row)
        size += length
    if batch:
        yield batch
