"""Formatting of tables, values and progress for terminals, pipes and JSON."""

import io
import sys

import pytest

from kvorum.cli.framework import output
from kvorum.cli.framework.output import RED, Styled, out, shown
from kvorum.status.json_views import instant_text


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat standard output as a terminal without colors."""
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("NO_COLOR", "1")


def test_piped_table_is_tab_separated(capsys: pytest.CaptureFixture[str]) -> None:
    out.table(["node", ">size"], [["a", "1"], [Styled("b\tc", RED), "2\n"]])
    assert capsys.readouterr().out == "node\tsize\na\t1\nb c\t2 \n"


@pytest.mark.parametrize(
    ("width", "columns", "row", "lines"),
    [
        (40, ["", ">size"], ["a", "1"], ["   size", "a     1"]),
        (40, ["", ""], ["a", "1"], ["a  1"]),
        (40, ["a", "b"], ["本", "x"], ["a   b", "本  x"]),
        (40, ["ab", "c"], ["a\u200cb", "x"], ["ab  c", "a\u200cb  x"]),
        (
            23,
            ["node", "state", ">partitions"],
            ["a", "up, see below", "1024"],
            ["node  state  partitions", "a     up,          1024", "      see", "      below"],
        ),
        (
            12,
            ["!url", "log"],
            ["a:7401", "abcdefgh"],
            ["url     log", "a:7401  abcd", "        efgh"],
        ),
    ],
)
@pytest.mark.usefixtures("terminal")
def test_table_on_terminal_is_aligned_and_wrapped(
    width: int,
    columns: list[str],
    row: list[str],
    lines: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    out.table(columns, [row])
    assert capsys.readouterr().out.splitlines() == lines


@pytest.mark.parametrize("width", [80, 60, 20])
@pytest.mark.usefixtures("terminal")
def test_addresses_are_never_wrapped(
    width: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    urls = [f"http://127.0.0.1:{port}/" for port in (7481, 7491)]
    out.table(
        ["node", "!http", "!admin page", ">process", "log", ""],
        [["a", *urls, "12345", "kvorum-data/" + "deep/" * 12, "word " * 20]],
    )
    text = capsys.readouterr().out
    assert all(url in text for url in urls)
    assert max(map(len, text.splitlines())) <= max(width, 72)


@pytest.mark.parametrize("term", ["xterm", "dumb"])
@pytest.mark.parametrize(
    "text", ["[bold]x[/bold]", "[/]", ":smile:", "[::1]:7401", "a\\[b]", "\x1b[2J", "x" * 150]
)
def test_table_shows_text_literally_and_styles_only_what_the_command_styled(
    text: str, term: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    for name, value in {"FORCE_COLOR": "1", "TERM": term, "COLUMNS": "200"}.items():
        monkeypatch.setenv(name, value)
    out.table(["", "", ""], [[text, "", Styled("down", RED)]])
    state = "down" if term == "dumb" else "\x1b[1;31mdown\x1b[0m"
    literal = text.replace("\x1b", r"\x1b")
    assert capsys.readouterr().out == f"{literal}    {state}\n"


def test_colors_are_used_only_on_terminals(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm")
    for forced, expected in (("", "no answer\n"), ("1", "\x1b[1;31mno answer\x1b[0m\n")):
        monkeypatch.setenv("FORCE_COLOR", forced)
        out.line(Styled("no answer", RED))
        assert capsys.readouterr().out == expected


def test_json_mode_prints_only_json_and_text_mode_only_text(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def speak() -> tuple[str, str]:
        out.json({"name": "Zürich"})
        out.line("line")
        out.table(["cell"], [["1"]])
        out.note("by the way")
        captured = capsys.readouterr()
        return captured.out, captured.err

    assert speak() == ("line\ncell\n1\n", "by the way\n")
    monkeypatch.setattr(out, "as_json", True)
    assert speak() == ('{"name": "Zürich"}\n', "")


SPELLED = "山田\u3000太郎 12\xa0€ می\u200cروم 👩\u200d💻 \u200fשלום"
VALUES = [
    (b"\x00\xff", r"\x00\xff"),
    (b"\x00\x00\x00\n", r"\x00\x00\x00\n"),
    ("顧客\n".encode() + b"\xff", r"顧客\n\xff"),
    ("Привет\r\n\tC:\\мир\x1b[2J".encode(), "Привет\\r\n\tC:\\мир\\x1b[2J"),
    (SPELLED.encode(), SPELLED),
]


@pytest.mark.parametrize("variable", ["FORCE_COLOR", "TTY_COMPATIBLE"])
def test_value_is_exact_in_a_pipe_even_if_colors_are_forced(
    variable: str, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setenv(variable, "1")
    for value, _ in VALUES:
        out.value(value)
        assert capfdbinary.readouterr().out == value + b"\n"


@pytest.mark.parametrize(("value", "expected"), VALUES)
def test_value_on_a_terminal_has_escapes_only_for_controls_and_binary_data(
    value: bytes, expected: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    out.value(value)
    assert capsys.readouterr().out == expected + "\n"


def test_quoted_argument_keeps_the_letters_beside_an_invalid_byte() -> None:
    assert output.quoted("顧客\udcff") == r"'顧客\xff'"


def test_displayed_bytes_are_truncated_and_escaped() -> None:
    assert shown(b"book") == "book"
    assert shown(b"\x1b[31m") == "\\x1b[31m"
    assert shown(b"x" * 50) == "x" * 40 + "..."


@pytest.mark.parametrize("character", ["é", "本", "🎁"])
def test_truncation_does_not_split_characters(character: str) -> None:
    for before in range(4):
        text = shown(("x" * before + character * 50).encode())
        assert text.strip("x.") == character * ((40 - before) // len(character.encode()))


def test_times_are_formatted_for_humans() -> None:
    assert instant_text(0) == ""
    assert instant_text(1_700_000_000_123_456) == "2023-11-14 22:13:20.123Z"
    assert instant_text(1 << 63) == str(1 << 63)


def test_progress_is_shown_only_on_terminal_and_erased_by_output(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(output, "COUNTED_EVERY_SECONDS", -1)
    monkeypatch.setenv("COLUMNS", "9")
    monkeypatch.setenv("TERM", "dumb")
    gone = "\r\x1b[K"
    for is_terminal, seen in (
        (True, f"1 record{gone}1,000 re{gone}too much{gone}done\n"),
        (False, "done\n"),
    ):
        screen = io.StringIO()
        monkeypatch.setattr(screen, "isatty", lambda answer=is_terminal: answer)
        monkeypatch.setattr(sys, "stderr", screen)
        out.count(1)
        out.count(1000)
        out.progress("too much for a line")
        out.note("done")
        out.clear_progress()
        assert screen.getvalue() == seen
