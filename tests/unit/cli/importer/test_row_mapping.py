"""Parsing of import files, whether written by ``kvorum export``, spreadsheets or other tools."""

import gzip
import io
from typing import Any

import pytest
from msgspec.structs import astuple

from kvorum.cli.data.export import COLUMNS, FormatName, csv_line, csv_lines, record_line
from kvorum.cli.importer.data_warnings import DataWarnings
from kvorum.cli.importer.readers import BadRow, lines_of
from kvorum.cli.importer.row_mapping import Columns, Row, RowValue, choose_columns, read_rows
from kvorum.client.listing import Record
from kvorum.client.results import Found
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.model.records.record import Value, pack_value
from kvorum.wire.client_frames import FOUND

HOUR = 3_600_000_000
HEADER = csv_line(COLUMNS)
ANY = Columns()


def record(key: bytes, *values: bytes, sort_key: bytes = b"", expiry: int = 0) -> Record[bytes]:
    versions = [
        Value(pack_value(bytes([at + 1]) * 16, at + 1, expiry, b"p" * 16, False, b"text/x", value))
        for at, value in enumerate(values)
    ]
    return Record(key, sort_key, Found(versions, b"context", FOUND, 1, (1,)))


def read(
    data: bytes,
    columns: Columns = ANY,
    encoding: str = "",
    kind: FormatName | None = None,
    doubts: DataWarnings | None = None,
) -> list[Any]:
    return list(
        read_rows(lines_of(io.BytesIO(data), encoding), kind, columns, doubts or DataWarnings())
    )


def pairs(data: bytes, columns: Columns = ANY, encoding: str = "") -> Any:
    rows = read(data, columns, encoding)
    assert all(isinstance(row, Row) for row in rows), rows
    return {row.key.decode(): row.values[0].data.decode() for row in rows}


def chosen(key: str | None = None, value: str | None = None, **others: str) -> Columns:
    return choose_columns(
        key, others.get("sort_key"), value, others.get("expires_at"), others.get("numbers", "")
    )


def test_record_lines_keep_all_of_a_record() -> None:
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
def test_only_a_spreadsheet_gets_quotes_before_formulas(value: str, cell: str) -> None:
    data = csv_lines(record(b"k", value.encode()), False)
    assert data.decode() == f"k,,{value},text/x,,,\r\n", "a pipe carries values as they are"
    assert pairs(HEADER + data) == {"k": value}
    data = csv_lines(record(b"k", value.encode()), True)
    ending = f"{cell},text/x,,,quoted" if cell else f"{value},text/x,,,"
    assert data.decode() == f"k,,{ending}\r\n"
    assert pairs(HEADER + data) == {"k": value}


def test_csv_of_older_versions_has_quotes_and_does_not_say_so() -> None:
    header = b"key,sort_key,value,content_type,expires_at,sibling\r\n"
    assert pairs(header + b"'+49,,'@ann,,,\r\nb,,''=x,,,\r\n") == {"+49": "@ann", "b": "'=x"}
    assert pairs(b"id,value\nb,'+1\n", chosen("id", "value")) == {"b": "'+1"}, "nobody put it there"


def test_csv_keeps_bytes_that_are_no_text() -> None:
    lines = csv_lines(record(b"k", b"\xff", sort_key=b"\xfe"), False)
    assert lines == b"k,/g==,/w==,text/x,,,base64 sort_key value\r\n"
    [row] = read(HEADER + lines)
    assert (row.key, row.sort_key, row.values[0].data) == (b"k", b"\xfe", b"\xff")
    bad = read(b"key,value,encoding\na,?,base64 value\nb,x,utf-8\n")
    assert ["base64" in bad[0].cause, "'utf-8'" in bad[1].cause] == [True, True]


def test_csv_keeps_siblings_expiry_and_content_types() -> None:
    records = [record(b"a", b"one", expiry=HOUR + 1), record(b"b", b"1", b"", b"3", sort_key=b"s")]
    data = HEADER + b"".join(csv_lines(one, True) for one in records) + b"c,,1,,,,\r\n"
    siblings = [RowValue(each, "text/x", 0) for each in (b"1", b"", b"3")]
    assert read(data) == [
        Row(2, b"a", b"", [RowValue(b"one", "text/x", HOUR + 1)]),
        Row(3, b"b", b"s", siblings),
        Row(6, b"c", b"", [RowValue(b"1", "", 0)]),
    ]


def test_siblings_are_counted_as_spreadsheets_spell_numbers() -> None:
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
def test_csv_is_read_as_spreadsheets_save_it(saved: bytes) -> None:
    assert pairs(saved) == {"ä": "1", "b": "two words"}


def test_record_lines_are_read_as_editors_save_them() -> None:
    text = '\n{"key": "ä", "value": "1"}\n\n  {"value": {"text": "2"}, "key": "b"}'
    for encoding in ("utf-8-sig", "utf-16", "utf-16-be"):
        for end in ("\n", "\r\n"):
            data = text.replace("\n", end).encode(encoding)
            assert pairs(data) == {"ä": "1", "b": "2"}
            assert pairs(gzip.compress(data)) == {"ä": "1", "b": "2"}


def test_a_code_page_is_asked_for_and_taken() -> None:
    assert pairs(PLAIN.encode("cp1252"), encoding="cp1252") == {"ä": "1", "b": "two words"}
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
        ('{"key": "a", "content_type": "x", "siblings": [{"value": "2"}]}', "no other fields"),
        ('{"key": "", "value": "1"}', "key is empty"),
        ('{"key": true, "value": "1"}', "key must be a string or a number, but is true"),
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
def test_a_bad_line_is_named_and_the_next_is_read(line: str, cause: str) -> None:
    *bad, good = read(f'{line}\n{{"key": "b", "value": ""}}'.encode())
    assert {each.line for each in bad} == {1}
    assert cause in bad[0].cause
    assert good.key == b"b"


def test_a_bad_row_of_csv_is_named_by_its_line() -> None:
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
    assert [row.cause for row in rows[1:]] == [
        "sibling 3 does not directly follow the previous sibling of its key",
        "expires_at must be a time such as 2030-01-31T12:00:00Z, but is '01/02/2030'",
        "sibling must be a number, but is 'x'",
    ]


@pytest.mark.parametrize(
    ("data", "columns", "cause"),
    [
        (b"id,name\na,1\n", chosen(), "header.*'id', 'name'; .*add --key id"),
        (b"id,name\na,1\n", chosen("sku"), "header with the columns 'sku'"),
        (
            b"id,name\na,1\n",
            chosen("id", numbers="price"),
            "line 1 lacks the column 'price'; it has 'id'",
        ),
        (
            b"id,PRICE\na,1\n",
            chosen("id", numbers="price"),
            "line 1 lacks the column 'price'; it has 'id', 'PRICE'",
        ),
        (b"Key,Name\na,1\n", chosen(), "--key Key"),
        (b"a,1\nb,2\n", chosen(), "the header line key,value above it"),
        (b"a: 1\n", chosen(), "separated by a comma"),
        (b"key,value,price\na,1,2\n", chosen(), "'price'.*--value value"),
        (b"id,name,name\na,1,2\n", chosen("id"), "two columns are named 'name'"),
        (b'key,value\na,"1\nb,2\n', chosen(), "line 2.*quote"),
        (b'{"id": 1, "name": "Ann"}', chosen("id", expires_at="until"), "'until'"),
        (b"PK\x03\x04" + bytes(26) + b"[Content_Types].xml", chosen(), "workbook"),
        (gzip.compress(b"\xd0\xcf\x11\xe0" + bytes(512), mtime=0), chosen(), "workbook"),
        (b"PK\x03\x04" + bytes(26) + b"stock.csv", chosen(), "zip archive. Use: unzip"),
        (
            gzip.compress(b"stock.csv".ljust(257, b"\0") + b"ustar", mtime=0),
            chosen(),
            "tar archive",
        ),
        (gzip.compress(b"key,value\n" * 1000, mtime=0)[:-20], chosen(), "cannot be read"),
        (b"<!DOCTYPE html>", chosen(), "HTML"),
        (
            b'// exported\n[{"key": "a", "value": 1}]',
            chosen(),
            "JSON begins on line 2.*// exported",
        ),
        (
            b'/* exported */ [{"key": "a"}]',
            chosen(),
            "JSON on line 1 is preceded by '/. exported ./'",
        ),
        (b'```json\n{\n  "key": "a"\n}\n```\n', chosen(), "JSON begins on line 2"),
    ],
)
def test_a_file_that_cannot_be_read_is_named_for_what_it_is(
    data: bytes, columns: Columns, cause: str
) -> None:
    with pytest.raises(CommandFailed, match=cause):
        read(data, columns)


def test_the_format_shows_at_the_beginning() -> None:
    assert read(b"") == read(b" \n\n") == []
    with pytest.raises(CommandFailed, match="--format csv"):
        read(b"key,value\na,1\n", kind="jsonl")
    assert pairs(b"[Stock]\nkey,value\na,1\n") == {"a": "1"}


STOCK = """\
sku,name,price,phone,id
book,Book,12.50,+49 30 1234,00123456789012345
pen,"Pen, red",,'+1,7
"""


def test_columns_become_a_document_whose_cells_stay_text() -> None:
    doubts = DataWarnings()
    rows = read(STOCK.encode(), chosen("sku"), doubts=doubts)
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
    assert doubts.numbers == ["price"]


def test_numbers_are_asked_for_and_checked() -> None:
    rows = read(STOCK.encode(), chosen("sku", numbers="price, id"))
    assert "id must be a number such as 1234.5, but is '00123456789012345'" in rows[0].cause
    assert rows[1].values[0].data == b'{"name":"Pen, red","price":null,"phone":"\'+1","id":7}'
    with pytest.raises(SettingsInvalid, match="--numbers"):
        chosen("sku", "price", numbers="price")


def test_one_column_becomes_the_value_and_what_is_left_out_is_counted() -> None:
    doubts = DataWarnings()
    table = b",when,SKU ,price,until\n0,1,book,10,1893456000\n1,2,book,11,\n"
    columns = chosen("sku", "price", sort_key="when", expires_at="until")
    assert read(table, columns, doubts=doubts) == [
        Row(2, b"book", b"1", [RowValue(b"10", "", 1893456000_000_000)]),
        Row(3, b"book", b"2", [RowValue(b"11", "", 0)]),
    ]
    assert doubts.left_out == {"": 2}
    doubts = DataWarnings()
    documents = b'{"sku": 7, "price": {"eur": 1.10}, "x": 1}\n{"sku": "b", "price": "1", "y": 1}'
    assert [row.values[0] for row in read(documents, chosen("sku", "price"), doubts=doubts)] == [
        RowValue(b'{"eur":1.10}', "application/json", 0),
        RowValue(b"1", "", 0),
    ]
    assert doubts.left_out == {"x": 1, "y": 1}


def test_a_column_of_another_program_is_not_taken_for_one_of_ours() -> None:
    table = b"id,name,sibling\n1,Ann,Tom\n"
    assert pairs(table, chosen("id", "name")) == {"1": "Ann"}
    assert pairs(table, chosen("id")) == {"1": '{"name":"Ann","sibling":"Tom"}'}
    ours = HEADER + csv_lines(record(b"k", b"=1", b"+2"), True)
    assert len(read(ours, chosen("key", "value"))[0].values) == 2


def test_the_numbers_of_rows_are_passed_over_or_taken_as_keys() -> None:
    table = b'"","key","value"\n"1","book","10"\n'
    assert pairs(table) == {"book": "10"}
    assert pairs(table, chosen("", "value")) == {"1": "10"}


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
def test_documents_are_read_as_programs_write_them(text: str) -> None:
    assert pairs(text.encode(), chosen("id")) == {
        "1": '{"price":2.50,"of":[{"x":1},{"x":2}]}',
        "b": "{}",
        "c": "{}",
    }


def test_documents_of_mongodb_have_no_types() -> None:
    text = (
        '{"_id":{"$oid":"64b7"},"price":{"$numberDecimal":"2.50"},"at":[{"$date":"2026-01-01"}],'
        '"in":{"n":{"$numberLong":"7"},"cost":"{\\"$oid\\"}","b":{"$binary":{"base64":"AA=="}}},'
        '"no":{"$numberDouble":"NaN"}}'
    )
    assert pairs(text.encode(), chosen("_id")) == {
        "64b7": '{"price":2.50,"at":["2026-01-01"],"in":{"n":7,"cost":"{\\"$oid\\"}",'
        '"b":{"$binary":{"base64":"AA=="}}},"no":{"$numberDouble":"NaN"}}'
    }


def test_pairs_of_etcd_are_read_and_those_of_consul_asked_about() -> None:
    etcd = b'{"header":{"revision":5},"kvs":[{"key":"YQ==","value":"AP8="},{"key":"Yg=="}]}'
    assert [(row.key, row.values[0].data) for row in read(etcd)] == [(b"a", b"\0\xff"), (b"b", b"")]
    consul = b'[{"key":"a","flags":0,"value":"NQ=="}]'
    [bad] = read(consul)
    assert "{key, value: {base64: .value}}" in bad.cause
    doubts = DataWarnings()
    [row] = read(consul, chosen(value="value"), doubts=doubts)
    assert row.values[0].data == b"NQ=="
    assert "base64" in doubts.all()[0].text


def test_fields_that_are_called_as_a_type_are_no_item_of_dynamodb() -> None:
    stock = b'{"id":"shirt","sizes":{"S":1},"M":{"S":"x"}}'
    assert pairs(stock, chosen("id")) == {"shirt": '{"sizes":{"S":1},"M":{"S":"x"}}'}


@pytest.mark.parametrize(
    ("key", "cause"),
    [
        ('{"0":"a"}', "orient='records'"),
        ('{"0":"a","1":"b"}', "pandas"),
        ('{"name":"a"}', "must be a string or a number"),
    ],
)
def test_an_object_is_taken_for_a_key_only_if_it_names_a_type(key: str, cause: str) -> None:
    [bad] = read(f'{{"id":{key},"price":5}}'.encode(), chosen("id"))
    assert cause in bad.cause


def test_documents_and_numbers_are_values_too() -> None:
    lines = b'{"key": "ann", "value": {"name": "Ann"}}\n{"key": 7, "value": [1, 2.0]}'
    assert [row.values for row in read(lines)] == [
        [RowValue(b'{"name":"Ann"}', "application/json", 0)],
        [RowValue(b"[1,2.0]", "application/json", 0)],
    ]
