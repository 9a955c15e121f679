"""Both ways of escaping quotes in CSV are read correctly, and told apart."""

import csv
import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.importer.csv_records import CsvRecords
from kvorum.cli.importer.data_warnings import DataWarnings
from kvorum.errors import CommandFailed

LIKE_CQLSH = {"escapechar": "\\", "doublequote": False}
QUOTINGS = st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])


def tables(characters):
    return st.lists(st.lists(st.text(characters, max_size=5), min_size=2, max_size=3), max_size=3)


def written(rows, **dialect):
    csv.writer(file := io.StringIO(), **dialect).writerows(rows)
    return file.getvalue()


def read(text, escape=None, warnings=None):
    reader = CsvRecords(",", False, warnings or DataWarnings())
    return [cells for _, cells in reader.read(io.StringIO(text, newline=""), 1, escape)]


@given(tables('a,"\\\n'), QUOTINGS)
def test_standard_csv_is_never_mistaken_for_backslash_escapes(rows, quoting):
    assert read(written(rows, quoting=quoting)) == rows


@given(tables('an,"\\\n'), QUOTINGS)
def test_backslash_escapes_are_read_on_request(rows, quoting):
    assert read(written(rows, quoting=quoting, **LIKE_CQLSH), "backslash") == rows


@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
@pytest.mark.parametrize(
    "cell", ['say "hi"', '5"', '"', 'a, "b"', '{"a":1,"b":"c"}', 'a",b', 'a\n"b"', '"a"\nb']
)
def test_backslash_escapes_are_detected(cell, quoting):
    rows = [["1", "plain", ""], ["2", cell, "x"], ["3", "y", cell]]
    assert read(written(rows, quoting=quoting, **LIKE_CQLSH)) == rows


def test_unquoted_json_keeps_its_backslashes():
    assert read(r'1,{"a":"x\"y"}') == [["1", r'{"a":"x\"y"}']]


def test_other_backslashes_are_kept_with_a_warning():
    warnings = DataWarnings()
    assert read('1,\\"a\\"\n2,b\\nc\n', None, warnings) == [["1", '"a"'], ["2", r"b\nc"]]
    assert [warning.line for warning in warnings.all()] == [2]


def test_import_stops_if_earlier_rows_were_read_by_the_wrong_rule():
    with pytest.raises(CommandFailed, match=r"line 3 .* line 1 .*--escape backslash"):
        read(written([["1", "a\\b"], ["2", ""], ["3", '"']], **LIKE_CQLSH))
