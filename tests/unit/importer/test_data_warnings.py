"""An import warns about data that a spreadsheet or an editor has probably altered."""

import pytest

from kvorum.importer.data_warnings import DataWarnings
from tests.support.mentions import assert_mentions


def warnings_for(*rows: tuple[str, str], from_table: bool = True) -> list[str]:
    warnings = DataWarnings()
    for line, (key, value) in enumerate(rows, 2):
        warnings.check_key(line, key.encode())
        if from_table:
            warnings.check_cells(line, key, {"key": key, "value": value})
    return [f"{warning.line}: {warning.text}, {warning.rows}" for warning in warnings.all()]


@pytest.mark.parametrize(
    "cell",
    [
        "1,25", "-5,0", "1.234,5", "1,234.5", "1\u00a0234,5", "1.23457E+11", "31.01.2030",
        "1/31/30", "31/01/2030 12:00", "2030/01/31", "31-Jan-30", "2-Jan", "(12.5)", "12.5-",
        "\u22125", "\uff11\uff12\uff0e\uff15", "TRUE",
    ],
)  # fmt: skip
def test_import_warns_about_numbers_and_dates_in_spreadsheet_formats(cell: str) -> None:
    assert repr(cell) in warnings_for(("key", cell))[0]
    assert repr(cell) in warnings_for((cell, "value"))[0]
    assert not warnings_for(("key", cell), from_table=False), "no spreadsheet saves JSON"


@pytest.mark.parametrize(
    "cell",
    [
        "1.25", "-5", "0049170", "1e5", "3.11.12", "192.168.100.200", "2030-01-31", "a,b", "", "ö",
        "45321", "#1", "(a)", "12-", "12-Bar", "true",
    ],
)  # fmt: skip
def test_ordinary_text_causes_no_warning(cell: str) -> None:
    assert not warnings_for(("key", cell))


def test_import_warns_about_a_cell_that_excel_may_have_truncated() -> None:
    [warning] = warnings_for(("page", "x" * 32_767), ("other", "x" * 32_766))
    assert "32,767 characters, which is Excel's limit" in warning
    assert warnings_for(("smiles", "😀" * 16_383 + "x")), "it counts some characters twice"
    assert not warnings_for(("page", "x" * 32_768))


def test_import_warns_about_an_excel_serial_number_in_a_date_column() -> None:
    dates = [("a", "2024-01-31"), ("b", "2024-02-29T12:00:00Z"), ("c", "45321"), ("d", "45322")]
    [warning] = warnings_for(*dates)
    assert warning.startswith("4: '45321' may be the date 2024-01-30")
    assert warning.endswith(", 2")
    assert warnings_for(*dates[2:], ("e", "45323")), "all of them may be dates"
    assert not warnings_for(*dates[2:], ("e", "12"), ("f", "x")), "zip codes, perhaps"


def test_import_warns_about_spreadsheet_totals_and_formula_errors() -> None:
    rows = [("a", "1"), ("b", "2"), ("Grand total", "3"), ("Summe:", "3"), ("c", "#DIV/0!")]
    total, error = warnings_for(*rows)
    assert total.startswith("4: ")
    assert_mentions(total, "'Grand total'", "total")
    assert total.endswith(", 2")
    assert error.startswith("6: '#DIV/0!'")
    assert not warnings_for(("total", "of what"), ("sum/a", "1"))


def test_import_warns_about_keys_with_invisible_differences() -> None:
    for row in (("alice ", ""), ("alice", " v")):
        assert f"{row[0]!r} has a leading or trailing space" in warnings_for(row)[0]
    for from_table in (True, False):
        assert "normal form (NFC)" in warnings_for(("ko\u0308ln", ""), from_table=from_table)[0]
        assert "invisible character" in warnings_for(("a\u00a0b", ""), from_table=from_table)[0]
        assert not warnings_for(("köln", ""), from_table=from_table)
    undecodable = DataWarnings()
    undecodable.check_key(2, b"\xff")
    assert not undecodable.all()
