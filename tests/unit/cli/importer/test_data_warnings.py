"""An import warns about data that a spreadsheet or an editor has probably altered."""

import pytest

from kvorum.cli.importer.data_warnings import DataWarnings


def doubts_about(*rows: tuple[str, str], from_table: bool = True) -> list[str]:
    doubts = DataWarnings()
    for line, (key, value) in enumerate(rows, 2):
        doubts.check_key(line, key.encode())
        if from_table:
            doubts.check_cells(line, key, {"key": key, "value": value})
    return [f"{doubt.line}: {doubt.text}, {doubt.rows}" for doubt in doubts.all()]


@pytest.mark.parametrize(
    "cell",
    [
        "1,25", "-5,0", "1.234,5", "1,234.5", "1\u00a0234,5", "1.23457E+11", "31.01.2030",
        "1/31/30", "31/01/2030 12:00", "2030/01/31", "31-Jan-30", "2-Jan", "(12.5)", "12.5-",
        "\u22125", "\uff11\uff12\uff0e\uff15", "TRUE",
    ],
)  # fmt: skip
def test_numbers_and_dates_as_spreadsheets_spell_them_are_named(cell: str) -> None:
    assert repr(cell) in doubts_about(("key", cell))[0]
    assert repr(cell) in doubts_about((cell, "value"))[0]
    assert not doubts_about(("key", cell), from_table=False), "no spreadsheet saves JSON"


@pytest.mark.parametrize(
    "cell",
    [
        "1.25", "-5", "0049170", "1e5", "3.11.12", "192.168.100.200", "2030-01-31", "a,b", "", "ö",
        "45321", "#1", "(a)", "12-", "12-Bar", "true",
    ],
)  # fmt: skip
def test_other_text_is_not(cell: str) -> None:
    assert not doubts_about(("key", cell))


def test_a_cell_that_excel_may_have_cut_is_named() -> None:
    [doubt] = doubts_about(("page", "x" * 32_767), ("other", "x" * 32_766))
    assert "32,767 characters, which is Excel's limit" in doubt
    assert doubts_about(("smiles", "😀" * 16_383 + "x")), "it counts some characters twice"
    assert not doubts_about(("page", "x" * 32_768))


def test_a_number_in_a_column_of_dates_is_named() -> None:
    dates = [("a", "2024-01-31"), ("b", "2024-02-29T12:00:00Z"), ("c", "45321"), ("d", "45322")]
    [doubt] = doubts_about(*dates)
    assert doubt.startswith("4: '45321' may be the date 2024-01-30")
    assert doubt.endswith(", 2")
    assert doubts_about(*dates[2:], ("e", "45323")), "all of them may be dates"
    assert not doubts_about(*dates[2:], ("e", "12"), ("f", "x")), "zip codes, perhaps"


def test_sums_and_errors_of_formulas_are_named() -> None:
    rows = [("a", "1"), ("b", "2"), ("Grand total", "3"), ("Summe:", "3"), ("c", "#DIV/0!")]
    total, error = doubts_about(*rows)
    assert total.startswith("4: the row with key 'Grand total' may be a total")
    assert total.endswith(", 2")
    assert error.startswith("6: '#DIV/0!'")
    assert not doubts_about(("total", "of what"), ("sum/a", "1"))


def test_keys_that_nobody_would_type_so_are_named() -> None:
    for row in (("alice ", ""), ("alice", " v")):
        assert f"{row[0]!r} has a leading or trailing space" in doubts_about(row)[0]
    for from_table in (True, False):
        assert "normal form (NFC)" in doubts_about(("ko\u0308ln", ""), from_table=from_table)[0]
        assert "invisible character" in doubts_about(("a\u00a0b", ""), from_table=from_table)[0]
        assert not doubts_about(("köln", ""), from_table=from_table)
    undecodable = DataWarnings()
    undecodable.check_key(2, b"\xff")
    assert not undecodable.all()
