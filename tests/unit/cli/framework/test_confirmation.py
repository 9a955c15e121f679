"""What cannot be taken back is asked for, wherever the results go."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest

DROP = ["table", "drop", "carts"]
DISCARD = ["aside", "discard", "--all"]


def answered(arguments: list[str], answer: bytes) -> tuple[int, bytes]:
    """Exit code, and what a person at a terminal sees whose results go to a pipe."""
    person, terminal = os.openpty()
    command = [sys.executable, "-m", "kvorum", *arguments]
    with (
        open(person, "rb", buffering=0) as screen,
        subprocess.Popen(
            command, stdin=terminal, stdout=subprocess.PIPE, stderr=terminal
        ) as process,
    ):
        os.close(terminal)
        os.write(person, answer)
        seen = b""
        with suppress(OSError):  # Linux ends a terminal that nobody writes to any more with one.
            while part := screen.read(10_000):
                seen += part
    return process.returncode, seen


@pytest.mark.parametrize(
    ("command", "answer", "told"),
    [
        (DROP, b"n\n", b"nothing was d"),
        ([*DROP, "--json"], b"\x04", b"nothing was d"),
        (DISCARD, b"\n", b"nothing was d"),
        ([*DISCARD, "--json"], b"y\n", b"Connection refused"),  # It went on.
    ],
)
def test_a_person_is_asked_though_the_results_go_elsewhere(
    command: list[str], answer: bytes, told: bytes
) -> None:
    code, seen = answered(command, answer)
    assert code == 1
    assert b"for good? [y/N]: " in seen
    assert told in seen


@pytest.mark.parametrize(
    ("command", "stdin"), [(DROP, subprocess.DEVNULL), (DISCARD, subprocess.PIPE)]
)
def test_where_nobody_can_be_asked_nothing_is_done(command: list[str], stdin: int) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "kvorum", *command],
        stdin=stdin,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 2
    assert "give --yes" in done.stderr
