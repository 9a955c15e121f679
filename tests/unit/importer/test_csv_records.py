"""Both ways of escaping quotes in CSV are read correctly, and never guessed."""

import csv
import io
import re

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvorum.errors import CommandFailed
from kvorum.importer.csv_records import CsvRecords
from kvorum.importer.data_warnings import DataWarnings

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


def read_with_report(text):
    """Return the cells that are read without --escape, and the warnings or the error."""
    warnings = DataWarnings()
    try:
        return read(text, None, warnings), " ".join(each.text for each in warnings.all())
    except CommandFailed as error:
        return None, str(error)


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
def test_escaped_quote_is_refused_with_the_option_that_reads_it(cell, quoting):
    rows = [["1", "plain", ""], ["2", cell, "x"], ["3", "y", cell]]
    text = written(rows, quoting=quoting, **LIKE_CQLSH)
    with pytest.raises(CommandFailed, match=r"line 2: .*--escape backslash"):
        read(text)
    assert read(text, "backslash") == rows


@given(tables('an,"\\\n'), QUOTINGS)
def test_cqlsh_files_are_never_changed_without_naming_the_option(rows, quoting):
    cells, report = read_with_report(written(rows, quoting=quoting, **LIKE_CQLSH))
    assert cells == rows or "--escape backslash" in report


def test_unquoted_json_keeps_its_backslashes():
    assert read(r'1,{"a":"x\"y"}') == [["1", r'{"a":"x\"y"}']]


def test_other_backslashes_are_kept_with_a_warning():
    warnings = DataWarnings()
    assert read('1,\\"a\\"\n2,b\\nc\n', "backslash", warnings) == [["1", '"a"'], ["2", r"b\nc"]]
    assert [warning.line for warning in warnings.all()] == [2]


def written_by_mysql(rows, is_enclosed):
    def cell(value):
        if value is None:
            return r"\N"
        special = r'[\\"\n]' if is_enclosed else r"[\\,\n]"
        text = re.sub(special, r"\\\g<0>", value).replace("\0", r"\0")
        return f'"{text}"' if is_enclosed else text

    return "".join(",".join(map(cell, row)) + "\n" for row in rows)


MYSQL_CELLS = st.none() | st.text('aN0,"\\\n\0', max_size=4)
MYSQL_ROWS = st.lists(st.tuples(st.just("key"), MYSQL_CELLS, MYSQL_CELLS), max_size=3)


@given(MYSQL_ROWS)
def test_mysql_files_are_read_exactly_on_request(rows):
    warnings = DataWarnings()
    cells = read(written_by_mysql(rows, True), "mysql", warnings)
    assert (cells, warnings.all()) == ([[cell or "" for cell in row] for row in rows], [])


def test_mysql_sequences_are_read_in_unquoted_cells():
    rows = [["1", "a,b", "two\nlines", "\\N", None]]
    assert read(written_by_mysql(rows, False), "mysql") == [["1", "a,b", "two\nlines", "\\N", ""]]
    assert read("1,a\\nb\\tc\n", "mysql") == [["1", "a\nb\tc"]]


@given(MYSQL_ROWS)
@example([("key", "two\nlines", ""), ("key", 'say "hi"', "")])
@example([("key", None, ""), ("key", 'say "hi"', "")])
@example([("key", "C:\\dir\\file", "")])
@example([("key", "C:\\", ""), ("key", None, "")])
def test_mysql_files_are_never_changed_without_naming_the_option(rows):
    cells, report = read_with_report(written_by_mysql(rows, True))
    assert cells == [[cell or "" for cell in row] for row in rows] or "--escape mysql" in report


@pytest.mark.parametrize("cells", [[r"C:\dir\New"], [r"\\server\share"], ["C:\\dir\\"]])
@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
def test_backslashes_that_cannot_be_escapes_cause_no_warning(cells, quoting):
    rows, warnings = [["1", cell] for cell in cells], DataWarnings()
    assert (read(written(rows, quoting=quoting), None, warnings), warnings.all()) == (rows, [])


def test_import_stops_if_earlier_rows_were_read_by_the_wrong_rule():
    with pytest.raises(CommandFailed, match=r"line 3: .*again .*--escape backslash"):
        read(written([["1", "a\\b"], ["2", ""], ["3", '"']], **LIKE_CQLSH))
