"""Counts, sizes and durations as text."""

from kvorum.base.quantities import counted, duration_text, lag_text, size_text


def test_noun_is_singular_only_for_one() -> None:
    assert [counted(number, "row") for number in (0, 1, 1024)] == ["0 rows", "1 row", "1,024 rows"]


def test_durations_and_sizes_use_the_fitting_unit() -> None:
    assert duration_text(59_999_999) == "59 s"
    assert duration_text(3_599_000_000) == "59 min 59 s"
    assert duration_text(50 * 3_600_000_000) == "2 d 2 h"
    assert [size_text(size) for size in (0, 1536, 5 << 30)] == ["0 B", "1.5 KiB", "5.0 GiB"]


def test_lag_is_rounded_up() -> None:
    assert [lag_text(lag) for lag in (-1, 1, 410_000)] == ["unknown", "0.1 s", "0.5 s"]
