"""The conversion of files from AWS's tools to DynamoDB items."""

import json
from types import SimpleNamespace

import pytest

from kvorum.importer.data_warnings import DataWarnings
from kvorum.importer.dynamodb_items import ItemReader, TableTypes
from kvorum.importer.readers import BadRow

KEY = {"id": {"S": "a"}}
TYPES = TableTypes({"id": "S", "seat": "N", "hall": "S"}, "until")


def read(text):
    warnings = DataWarnings()
    reader = ItemReader(SimpleNamespace(keys=[("id", "S")]), TYPES, (), warnings)
    rows = reader.rows(iter(text.splitlines(keepends=True)), None)
    items = [row if isinstance(row, BadRow) else json.loads(row.values[0].data) for row in rows]
    return items, warnings


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        ('[{"S":"new"}]', {"L": [{"S": "new"}]}),
        ('{"n":{"N":"1"}}', {"M": {"n": {"N": "1"}}}),
        ("[]", {"L": []}),
        ('{"a","b"}', {"SS": ["a", "b"]}),
        ("{1, 2.50}", {"NS": ["1", "2.50"]}),
        ('{"plain":"json"}', {"S": '{"plain":"json"}'}),
        ("[draft]", {"S": "[draft]"}),
    ],
)
def test_console_csv_keeps_collections(cell, value):
    quoted = cell.replace('"', '""')
    assert read(f'"id","x"\n"a","{quoted}"\n')[0] == [KEY | {"x": value}]


def test_console_csv_warns_about_cells_whose_type_is_unknown():
    items, warnings = read('"id","n","paid"\n"a","1","true"\n')
    assert items == [KEY | {"n": {"S": "1"}, "paid": {"S": "true"}}]
    assert warnings.numbers == ["n"]
    assert "id (S),paid (BOOL)" in warnings.all()[0].text


def test_types_in_the_header_apply_only_if_the_key_has_one():
    (item, bad), _ = read("id (S),n (N),paid (BOOL)\na,1,true\nb,1,maybe\n")
    assert item == KEY | {"n": {"N": "1"}, "paid": {"BOOL": True}}
    assert (bad.line, "maybe" in bad.cause) == (3, True)
    assert read("id,volume (L)\na,1\n")[0] == [KEY | {"volume (L)": {"S": "1"}}]


def test_batch_with_the_request_items_wrapper_is_read():
    assert read(json.dumps({"RequestItems": {"t": [{"PutRequest": {"Item": KEY}}]}}))[0] == [KEY]


def test_scan_without_its_last_page_is_noticed():
    page = json.dumps({"Items": [KEY], "LastEvaluatedKey": KEY})
    assert "LastEvaluatedKey" in read(page)[1].unfinished_scan.text
    assert read(page + '\n{"Items": []}')[1].unfinished_scan is None


def test_array_that_is_truncated_between_items_is_an_error():
    (item, bad), _ = read('[\n{"id": "a"},\n')
    assert (item, bad.line) == (KEY, 2)


@pytest.mark.parametrize(
    ("kind", "cell", "elements"),
    [
        ("SS", '{ ""a"", ""b"" } ', ["a", "b"]),
        ("NS", "{ 38, 40 } ", ["38", "40"]),
        ("BS", "{ YQ==, 1234 } ", ["YQ==", "1234"]),
        ("BS", '{""YQ==""}', ["YQ=="]),
    ],
)
def test_sets_of_the_older_console_are_read_without_a_warning(kind, cell, elements):
    items, warnings = read(f'"id (S)","x ({kind})"\n"a","{cell}"\n')
    assert (items, warnings.all()) == ([KEY | {"x": {kind: elements}}], [])


@pytest.mark.parametrize(
    "text",
    [
        "id,seat,hall,until\na,12,7,4000000000\n",
        '"id","seat","hall","until"\n"a","12","7","4000000000"\n',
        '{"id": "a", "seat": "12", "hall": 7, "until": "4000000000"}',
    ],
)
def test_index_keys_and_expiry_times_get_the_types_of_the_table(text):
    items, warnings = read(text)
    assert items == [KEY | {"seat": {"N": "12"}, "hall": {"S": "7"}, "until": {"N": "4000000000"}}]
    assert (warnings.all(), warnings.numbers) == ([], [])


def test_missing_index_key_is_omitted():
    assert read("id,seat,hall\na,NA,NA\n")[0] == [KEY | {"hall": {"S": "NA"}}]
    assert read('{"id": "a", "hall": null}')[0] == [KEY]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("id,until\na,2090-01-31\n", "until"),
        ("id,until\na,4000000000000\n", "until"),
        ("id,until\na,3600\n", "until"),
        ('{"id": {"S": "a"}, "until": {"S": "4000000000"}}', "until"),
        ("id,x\n4.20117E+11,lamp\n", "4.20117E+11"),
        ("id (S),x (N)\na,4.20117E+11\n", "4.20117E+11"),
        ('{"id": "a\u200b"}', "invisible"),
    ],
)
def test_ineffective_expiry_time_or_mangled_cell_causes_a_warning(text, named):
    (warning,) = read(text)[1].all()
    assert named in warning.text
