"""Destructive commands ask for confirmation, even if their output is piped or JSON."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest

DROP = ["table", "drop", "carts"]
DISCARD = ["aside", "discard", "--all"]


def run_with_answer(arguments: list[str], answer: bytes) -> tuple[int, bytes]:
    """Run a command on a terminal with piped stdout, and return its exit code and the screen."""
    controller, terminal = os.openpty()
    command = [sys.executable, "-m", "kvorum", *arguments]
    with (
        open(controller, "rb", buffering=0) as screen,
        subprocess.Popen(
            command, stdin=terminal, stdout=subprocess.PIPE, stderr=terminal
        ) as process,
    ):
        os.close(terminal)
        os.write(controller, answer)
        seen = b""
        # On Linux, reading a terminal whose other end is closed raises an error.
        with suppress(OSError):
            while part := screen.read(10_000):
                seen += part
    return process.returncode, seen


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "answer", "expected"),
    [
        (DROP, b"n\n", b"nothing was d"),
        ([*DROP, "--json"], b"\x04", b"nothing was d"),
        (DISCARD, b"\n", b"nothing was d"),
        # The command proceeded, and tried to connect.
        ([*DISCARD, "--json"], b"y\n", b"Connection refused"),
    ],
)
def test_prompt_appears_when_stdout_is_piped(
    command: list[str], answer: bytes, expected: bytes
) -> None:
    code, seen = run_with_answer(command, answer)
    assert code == 1
    assert (b"Drop the table carts" if "drop" in command else b"delete all stale copies") in seen
    assert b" [y/N]: " in seen
    assert expected in seen


@pytest.mark.parametrize(
    ("command", "stdin"), [(DROP, subprocess.DEVNULL), (DISCARD, subprocess.PIPE)]
)
def test_destructive_command_refuses_without_terminal(command: list[str], stdin: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "kvorum", *command],
        stdin=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2
    assert "add --yes" in done.stderr
