"""Parsing of import files, whether written by ``kvorum export``, spreadsheets or other tools."""

import gzip
import io
import re
from typing import Any

import pytest
from msgspec.structs import astuple

from kvorum.cli.data.export import COLUMNS, csv_line, csv_lines, record_line
from kvorum.client.listing import Record
from kvorum.client.results import Found
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.importer.data_warnings import DataWarnings
from kvorum.importer.export_format import FormatName
from kvorum.importer.readers import BadRow, lines_of
from kvorum.importer.row_mapping import Columns, Row, RowValue, choose_columns, read_rows
from kvorum.model.records.record import Value, pack_value
from kvorum.wire.client_frames import FOUND
from tests.support.mentions import assert_mentions

HOUR = 3_600_000_000
HEADER = csv_line(COLUMNS)
DEFAULT_COLUMNS = Columns()


def record(key: bytes, *values: bytes, sort_key: bytes = b"", expiry: int = 0) -> Record[bytes]:
    versions = [
        Value(
            pack_value(
                bytes([index + 1]) * 16, index + 1, expiry, b"p" * 16, False, b"text/x", value
            )
        )
        for index, value in enumerate(values)
    ]
    return Record(key, sort_key, Found(versions, b"context", FOUND, 1, (1,)))


def read(
    data: bytes,
    columns: Columns = DEFAULT_COLUMNS,
    encoding: str = "",
    kind: FormatName | None = None,
    warnings: DataWarnings | None = None,
) -> list[Any]:
    return list(
        read_rows(lines_of(io.BytesIO(data), encoding), kind, columns, warnings or DataWarnings())
    )


def read_pairs(data: bytes, columns: Columns = DEFAULT_COLUMNS, encoding: str = "") -> Any:
    rows = read(data, columns, encoding)
    assert all(isinstance(row, Row) for row in rows), rows
    return {row.key.decode(): row.values[0].data.decode() for row in rows}


def select_columns(key: str | None = None, value: str | None = None, **others: str) -> Columns:
    return choose_columns(
        key, others.get("sort_key"), value, others.get("expires_at"), others.get("numbers", "")
    )


def test_json_lines_format_preserves_all_fields_of_a_record() -> None:
    records = [
        record(b"a", b"one", expiry=HOUR + 1),
        record(b"\xff", b"\x00\xff", sort_key=b"below"),
        record(b"c", b"two\nlines", b"=1+1"),
    ]
    lines = b"".join(map(record_line, records))
    assert lines.count(b"\n") == 3
    rows = read(lines)
    assert [(row.key, row.sort_key) for row in rows] == [
        (b"a", b""),
        (b"\xff", b"below"),
        (b"c", b""),
    ]
    assert [[astuple(value) for value in row.values] for row in rows] == [
        [(b"one", "text/x", HOUR + 1)],
        [(b"\x00\xff", "text/x", 0)],
        [(b"two\nlines", "text/x", 0), (b"=1+1", "text/x", 0)],
    ]


@pytest.mark.parametrize(
    ("value", "cell"),
    [
        ("=1+1", "'=1+1"), ("+49 170", "'+49 170"), ("@SUM(A1)", "'@SUM(A1)"), ("-1+2", "'-1+2"),
        ("'=x", "''=x"), ("-5.25", ""), ("'quoted'", ""), ("", ""), (" spaces ", ""),
    ],
)  # fmt: skip
def test_formulas_are_escaped_in_csv(value: str, cell: str) -> None:
    data = csv_lines(record(b"k", value.encode()))
    ending = f"{cell},text/x,,,quoted" if cell else f"{value},text/x,,,"
    assert data.decode() == f"k,,{ending}\r\n"
    assert read_pairs(HEADER + data) == {"k": value}


def test_escaped_formulas_are_unescaped_in_csv_from_older_releases() -> None:
    header = b"key,sort_key,value,content_type,expires_at,sibling\r\n"
    assert read_pairs(header + b"'+49,,'@ann,,,\r\nb,,''=x,,,\r\n") == {"+49": "@ann", "b": "'=x"}
    assert read_pairs(b"id,value\nb,'+1\n", select_columns("id", "value")) == {"b": "'+1"}, (
        "nobody put it there"
    )


def test_csv_format_preserves_binary_data_as_base64() -> None:
    lines = csv_lines(record(b"k", b"\xff", sort_key=b"\xfe"))
    assert lines == b"k,/g==,/w==,text/x,,,base64 sort_key value\r\n"
    [row] = read(HEADER + lines)
    assert (row.key, row.sort_key, row.values[0].data) == (b"k", b"\xfe", b"\xff")
    bad = read(b"key,value,encoding\na,?,base64 value\nb,x,utf-8\n")
    assert ["base64" in bad[0].cause, "'utf-8'" in bad[1].cause] == [True, True]


def test_csv_format_preserves_siblings_and_their_metadata() -> None:
    records = [record(b"a", b"one", expiry=HOUR + 1), record(b"b", b"1", b"", b"3", sort_key=b"s")]
    data = HEADER + b"".join(csv_lines(exported) for exported in records) + b"c,,1,,,,\r\n"
    siblings = [RowValue(value, "text/x", 0) for value in (b"1", b"", b"3")]
    assert read(data) == [
        Row(2, b"a", b"", [RowValue(b"one", "text/x", HOUR + 1)]),
        Row(3, b"b", b"s", siblings),
        Row(6, b"c", b"", [RowValue(b"1", "", 0)]),
    ]


def test_sibling_numbers_are_accepted_in_spreadsheet_formats() -> None:
    for second in ("2.0", "2,00", "2E+00"):
        [row] = read(f"key;value;sibling\na;x;1\na;y;{second}\n".encode())
        assert len(row.values) == 2


PLAIN = "key,value\nä,1\nb,two words\n"


@pytest.mark.parametrize(
    "saved",
    [
        PLAIN.encode("utf-8-sig"),
        PLAIN.encode("utf-16"),
        PLAIN.encode("utf-16-le"),
        PLAIN.replace("\n", "\r\n").encode(),
        PLAIN.replace("\n", "\r").encode(),
        PLAIN.replace(",", ";").encode(),
        PLAIN.replace(",", "\t").encode("utf-16"),
        PLAIN.rstrip("\n").encode(),
        PLAIN.replace(",", ", ").encode(),
        b"sep=;\r\n" + PLAIN.replace(",", ";").encode(),
        b"Stock of today,\n,\n" + PLAIN.replace("\nb", "\n,\n\nb").encode(),
        PLAIN.replace("key,value", "Value , Key,,").replace("ä,1", "1,ä,,").encode()
        .replace(b"b,two words", b"two words,b,,"),
    ],
)  # fmt: skip
def test_csv_is_read_in_all_common_dialects(saved: bytes) -> None:
    assert read_pairs(saved) == {"ä": "1", "b": "two words"}


def test_json_lines_are_read_in_common_encodings_and_line_endings() -> None:
    text = '\n{"key": "ä", "value": "1"}\n\n  {"value": {"text": "2"}, "key": "b"}'
    for encoding in ("utf-8-sig", "utf-16", "utf-16-be"):
        for end in ("\n", "\r\n"):
            data = text.replace("\n", end).encode(encoding)
            assert read_pairs(data) == {"ä": "1", "b": "2"}
            assert read_pairs(gzip.compress(data)) == {"ä": "1", "b": "2"}


def test_legacy_code_page_requires_the_encoding_option() -> None:
    assert read_pairs(PLAIN.encode("cp1252"), encoding="cp1252") == {"ä": "1", "b": "two words"}
    [bad, good] = read(PLAIN.encode("cp1252"))
    assert (bad.line, "--encoding" in bad.cause, good.key) == (2, True, b"b")
    [bad] = read('{"key": "ä", "value": ""}'.encode("cp1252"))
    assert "--encoding" in bad.cause
    with pytest.raises(SettingsInvalid, match="cp9"):
        read(b"", encoding="cp9")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('{"key": "a"}', "no field 'value'"),
        ('{"key": "a", "value": null}', "'value' is null"),
        ('{"key": null, "value": "1"}', "'key' is null"),
        ('{"key": "a", "value": "1", "siblings": [{"value": "2"}]}', "'siblings'"),
        ('{"key": "a", "content_type": "x", "siblings": [{"value": "2"}]}', "only other fields"),
        ('{"key": "", "value": "1"}', "key is empty"),
        ('{"key": true, "value": "1"}', "but is true"),
        ('{"key": "a", "valeu": "1"}', "valeu"),
        ('{"key": "a", "value": "1", "price": 5}', "--value value"),
        ('{"key": "a", "value": {"base64": "???"}}', "base64"),
        ('{"key": "a", "value": "1", "expires_at": "2030-01-01T00:00:00"}', "time zone"),
        ('{"key": "a", "value": "1", "expires_at": 3600}', "'3600'"),
        ('{"key": "a", "value": NaN}', "NaN and Infinity are not valid JSON"),
        ('{"key": "a", "value"', "truncated"),
        ('["a", 1]', 'found "a", 1. A record must look like {"key"'),
        ('[["a", 1]]', 'found ["a", 1]. A record must look like {"key"'),
        ("{'key': 'a', 'value': '1'}", "json.dumps"),
        ('{"a": "1", "c": "2"}', "to_entries"),
        ('{"columns": ["sku"], "index": [0], "data": [["A1"]]}', "orient='records'"),
        ('{"data": [{"key": "a", "value": ""}]}', "jq -c '.data[]'"),
        ('{"tags": ["new"], "records": [{"key": "a"}]}', "jq -c '.records[]'"),
        ('{"sku": "a", "tags": ["new"]}', "--key to name the field"),
        ('{"a": {"x": 1}, "b": {"x": 2}}', "to_entries"),
        ('{"sku": {"0": "A1"}, "price": {"0": 5}}', "orient='records'"),
        ('{"a":' * 5000 + "1", "recursion"),
    ],
)
def test_invalid_json_line_is_reported_and_parsing_continues(line: str, cause: str) -> None:
    *bad, good = read(f'{line}\n{{"key": "b", "value": ""}}'.encode())
    assert {row.line for row in bad} == {1}
    assert cause in bad[0].cause
    assert good.key == b"b"


def test_error_for_a_boolean_key_lists_the_valid_types() -> None:
    [row] = read(b'{"key": true, "value": "1"}')
    assert_mentions(row.cause, "key", "string", "number", "true")


def test_invalid_csv_row_is_reported_with_its_line_number() -> None:
    rows = read(b'key,value\na,"1\n2"\nb\n,5\nc,1,5\nd,1\n')
    assert [(type(row), row.line) for row in rows] == [
        (Row, 2),
        (BadRow, 4),
        (BadRow, 5),
        (BadRow, 6),
        (Row, 7),
    ]
    assert "double quotes" in rows[3].cause
    rows = read(b"key,value,expires_at,sibling\na,1,,1\na,2,,3\nb,1,01/02/2030,\nc,1,,x\n")
    assert [row.line for row in rows] == [2, 3, 4, 5]
    assert_mentions(rows[1].cause, "sibling 3", "consecutive")
    assert_mentions(rows[2].cause, "expires_at", "2030-01-31T12:00:00Z", "'01/02/2030'")
    assert_mentions(rows[3].cause, "'sibling'", "number", "'x'")


@pytest.mark.parametrize(
    ("data", "columns", "cause"),
    [
        (b"id,name\na,1\n", select_columns(), "header.*'id', 'name'; .*add --key id"),
        (b"id,name\na,1\n", select_columns("sku"), "header with the columns 'sku'"),
        (
            b"id,name\na,1\n",
            select_columns("id", numbers="price"),
            "line 1 lacks .*'price'.*'id'",
        ),
        (b"Key,Name\na,1\n", select_columns(), "--key Key"),
        (b"a,1\nb,2\n", select_columns(), "the header line 'key,value' above it"),
        (b"a: 1\n", select_columns(), "separated by a comma"),
        (b"key,value,price\na,1,2\n", select_columns(), "'price'.*--value value"),
        (b"id,name,name\na,1,2\n", select_columns("id"), "two columns are named 'name'"),
        (b'key,value\na,"1\nb,2\n', select_columns(), "line 2.*quote"),
        (b'{"id": 1, "name": "Ann"}', select_columns("id", expires_at="until"), "'until'"),
        (b"PK\x03\x04" + bytes(26) + b"[Content_Types].xml", select_columns(), "workbook"),
        (gzip.compress(b"\xd0\xcf\x11\xe0" + bytes(512), mtime=0), select_columns(), "workbook"),
        (b"PK\x03\x04" + bytes(26) + b"stock.csv", select_columns(), "zip archive. Use: unzip"),
        (
            gzip.compress(b"stock.csv".ljust(257, b"\0") + b"ustar", mtime=0),
            select_columns(),
            "tar archive",
        ),
        (gzip.compress(b"key,value\n" * 1000, mtime=0)[:-20], select_columns(), "cannot be read"),
        (b"<!DOCTYPE html>", select_columns(), "HTML"),
        (
            b'// exported\n[{"key": "a", "value": 1}]',
            select_columns(),
            "JSON begins on line 2.*// exported",
        ),
        (
            b'/* exported */ [{"key": "a"}]',
            select_columns(),
            "JSON on line 1 is preceded by '/. exported ./'",
        ),
        (b'```json\n{\n  "key": "a"\n}\n```\n', select_columns(), "JSON begins on line 2"),
    ],
)
def test_error_explains_why_a_file_is_unreadable(data: bytes, columns: Columns, cause: str) -> None:
    with pytest.raises(CommandFailed, match=cause):
        read(data, columns)


def test_format_is_detected_from_the_start_of_the_file() -> None:
    assert read(b"") == read(b" \n\n") == []
    with pytest.raises(CommandFailed, match="--format csv"):
        read(b"key,value\na,1\n", kind="jsonl")
    assert read_pairs(b"[Stock]\nkey,value\na,1\n") == {"a": "1"}


STOCK = """\
sku,name,price,phone,id
book,Book,12.50,+49 30 1234,00123456789012345
pen,"Pen, red",,'+1,7
"""


def test_csv_columns_become_a_json_document_of_strings() -> None:
    warnings = DataWarnings()
    rows = read(STOCK.encode(), select_columns("sku"), warnings=warnings)
    assert [(row.key, row.values) for row in rows] == [
        (
            b"book",
            [
                RowValue(
                    b'{"name":"Book","price":"12.50","phone":"+49 30 1234",'
                    b'"id":"00123456789012345"}',
                    "application/json",
                    0,
                )
            ],
        ),
        (
            b"pen",
            [
                RowValue(
                    b'{"name":"Pen, red","price":"","phone":"\'+1","id":"7"}', "application/json", 0
                )
            ],
        ),
    ]
    assert warnings.numbers == ["price"]


def test_numbers_option_converts_and_validates_columns() -> None:
    rows = read(STOCK.encode(), select_columns("sku", numbers="price, id"))
    assert_mentions(rows[0].cause, "id", "number", "'00123456789012345'")
    assert rows[1].values[0].data == b'{"name":"Pen, red","price":null,"phone":"\'+1","id":7}'
    with pytest.raises(SettingsInvalid, match="--numbers"):
        select_columns("sku", "price", numbers="price")


def test_value_option_imports_one_column_and_counts_the_omitted_ones() -> None:
    warnings = DataWarnings()
    table = b",when,SKU ,price,until\n0,1,book,10,1893456000\n1,2,book,11,\n"
    columns = select_columns("sku", "price", sort_key="when", expires_at="until")
    assert read(table, columns, warnings=warnings) == [
        Row(2, b"book", b"1", [RowValue(b"10", "", 1893456000_000_000)]),
        Row(3, b"book", b"2", [RowValue(b"11", "", 0)]),
    ]
    assert warnings.left_out == {"": 2}
    warnings = DataWarnings()
    documents = b'{"sku": 7, "price": {"eur": 1.10}, "x": 1}\n{"sku": "b", "price": "1", "y": 1}'
    assert [
        row.values[0] for row in read(documents, select_columns("sku", "price"), warnings=warnings)
    ] == [
        RowValue(b'{"eur":1.10}', "application/json", 0),
        RowValue(b"1", "", 0),
    ]
    assert warnings.left_out == {"x": 1, "y": 1}


def test_column_named_sibling_in_a_third_party_file_is_treated_as_data() -> None:
    table = b"id,name,sibling\n1,Ann,Tom\n"
    assert read_pairs(table, select_columns("id", "name")) == {"1": "Ann"}
    assert read_pairs(table, select_columns("id")) == {"1": '{"name":"Ann","sibling":"Tom"}'}
    ours = HEADER + csv_lines(record(b"k", b"=1", b"+2"))
    assert len(read(ours, select_columns("key", "value"))[0].values) == 2


def test_unnamed_row_number_column_is_ignored_unless_it_is_the_key() -> None:
    table = b'"","key","value"\n"1","book","10"\n'
    assert read_pairs(table) == {"book": "10"}
    assert read_pairs(table, select_columns("", "value")) == {"1": "10"}


DOCUMENTS = ('{"id":1,"price":2.50,"of":[{"x":1},\n{"x":2}]}', '{"id":"b"}', '{"id":{"$oid":"c"}}')


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(one.replace("\n", "") for one in DOCUMENTS),
        "\r\n".join(DOCUMENTS),
        "".join(DOCUMENTS),
        f"[{','.join(DOCUMENTS)}]",
        "[\n" + ",\n".join(DOCUMENTS) + "\n]\n",
        "[" + "\n,".join(DOCUMENTS) + "]",
        "\x1e" + "\n\x1e".join(DOCUMENTS),
        "".join(DOCUMENTS).replace("{", "{\n  ").replace("}", "\n}").replace(",", ",\n\n  "),
        '{"Item":{"id":{"N":"1"},"price":{"N":"2.50"},"of":{"L":[{"M":{"x":{"N":"1"}}},'
        '{"M":{"x":{"N":"2"}}}]}}}\n{"Item":{"id":{"S":"b"}}}\n{"Item":{"id":{"S":"c"}}}',
        '{"id":{"N":"1"},"price":{"N":"2.50"},"of":{"L":[{"M":{"x":{"N":"1"}}},'
        '{"M":{"x":{"N":"2"}}}]}}\n{"id":{"S":"b"}}\n{"id":{"S":"c"}}',
        '{"Items":[{"id":{"N":"1"},"price":{"N":"2.50"},"of":{"L":[{"M":{"x":{"N":"1"}}},'
        '{"M":{"x":{"N":"2"}}}]}},{"id":{"S":"b"}},{"id":"c"}],"Count":3}',
        '{"Responses":{"stock":[{"id":{"N":"1"},"price":{"N":"2.50"},"of":{"L":[{"M":{"x":{"N":"1"}}},'
        '{"M":{"x":{"N":"2"}}}]}},{"id":{"S":"b"}},{"id":{"S":"c"}}]},"UnprocessedKeys":{}}',
        '{"stock": [{"PutRequest":{"Item":{"id":{"N":"1"},"price":{"N":"2.50"},"of":{"L":[{"M":'
        '{"x":{"N":"1"}}},{"M":{"x":{"N":"2"}}}]}}}},{"PutRequest":{"Item":{"id":{"S":"b"}}}},'
        '{"PutRequest":{"Item":{"id":{"S":"c"}}}}]}',
    ],
)
def test_json_documents_are_read_from_every_supported_file_layout(text: str) -> None:
    assert read_pairs(text.encode(), select_columns("id")) == {
        "1": '{"price":2.50,"of":[{"x":1},{"x":2}]}',
        "b": "{}",
        "c": "{}",
    }


def test_mongodb_extended_json_types_are_unwrapped() -> None:
    text = (
        '{"_id":{"$oid":"64b7"},"price":{"$numberDecimal":"2.50"},"at":[{"$date":"2026-01-01"}],'
        '"in":{"n":{"$numberLong":"7"},"cost":"{\\"$oid\\"}","b":{"$binary":{"base64":"AA=="}}},'
        '"no":{"$numberDouble":"NaN"}}'
    )
    assert read_pairs(text.encode(), select_columns("_id")) == {
        "64b7": '{"price":2.50,"at":["2026-01-01"],"in":{"n":7,"cost":"{\\"$oid\\"}",'
        '"b":{"$binary":{"base64":"AA=="}}},"no":{"$numberDouble":"NaN"}}'
    }


def test_import_decodes_etcd_exports_and_suggests_base64_for_consul_exports() -> None:
    etcd = b'{"header":{"revision":5},"kvs":[{"key":"YQ==","value":"AP8="},{"key":"Yg=="}]}'
    assert [(row.key, row.values[0].data) for row in read(etcd)] == [(b"a", b"\0\xff"), (b"b", b"")]
    consul = b'[{"key":"a","flags":0,"value":"NQ=="}]'
    [bad] = read(consul)
    assert "{key, value: {base64: .value}}" in bad.cause
    warnings = DataWarnings()
    [row] = read(consul, select_columns(value="value"), warnings=warnings)
    assert row.values[0].data == b"NQ=="
    assert "base64" in warnings.all()[0].text


def test_fields_named_like_dynamodb_types_are_not_unwrapped() -> None:
    stock = b'{"id":"shirt","sizes":{"S":1},"M":{"S":"x"}}'
    assert read_pairs(stock, select_columns("id")) == {"shirt": '{"sizes":{"S":1},"M":{"S":"x"}}'}


@pytest.mark.parametrize(
    ("key", "cause"),
    [
        ('{"0":"a"}', "orient='records'"),
        ('{"0":"a","1":"b"}', "pandas"),
        ('{"name":"a"}', "must be a string or a number"),
    ],
)
def test_json_object_without_a_type_tag_is_rejected_as_key(key: str, cause: str) -> None:
    [bad] = read(f'{{"id":{key},"price":5}}'.encode(), select_columns("id"))
    assert cause in bad.cause


def test_json_objects_and_arrays_are_accepted_as_values() -> None:
    lines = b'{"key": "ann", "value": {"name": "Ann"}}\n{"key": 7, "value": [1, 2.0]}'
    assert [row.values for row in read(lines)] == [
        [RowValue(b'{"name":"Ann"}', "application/json", 0)],
        [RowValue(b"[1,2.0]", "application/json", 0)],
    ]


def test_numbers_matches_the_header_as_key_does_and_keeps_its_spelling() -> None:
    columns = select_columns("item_id", numbers="unit_price")
    assert read_pairs(b"Item ID,Unit Price\na,1.5\n", columns) == {"a": '{"Unit Price":1.5}'}
    assert read_pairs(b"id,N,n\na,1,2\n", select_columns("id", numbers="n")) == {
        "a": '{"N":"1","n":2}'
    }


@pytest.mark.parametrize(
    ("data", "key", "advice"),
    [
        (b"alice,book\nbob,pen\n", None, ["insert the header line 'key,value'", "--key alice"]),
        (b"alice;3\nbob;4\n", None, ["insert the header line 'key;value'", "--key alice"]),
        (b"17,Ann,3\n18,Ben,4\n", "id", ["insert a header line"]),
        (b"ann@example.com,Ann\n", None, ["insert the header line 'key,value'"]),
        (b"sku,price\nbook,3\n", None, ["--key sku"]),
    ],
)
def test_first_advice_for_a_possibly_missing_header_drops_no_row(data, key, advice) -> None:
    with pytest.raises(CommandFailed) as raised:
        read(data, select_columns(key))
    pattern = r"insert \w+ header line(?: '\S+')?|--key \S+"
    assert re.findall(pattern, str(raised.value)) == advice


def test_key_column_whose_name_looks_like_data_gets_a_warning() -> None:
    warnings = DataWarnings()
    read(b"17,Ann\n18,Ben\n", select_columns("17"), warnings=warnings)
    assert ["used as the header" in warning.text for warning in warnings.all()] == [True]
