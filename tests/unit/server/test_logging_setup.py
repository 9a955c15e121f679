"""Tests for the log that a node writes to standard error.

Each test uses a child process, because logging is configured once per process.
"""

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.support.requirements import requires

BEGIN = """
import gc, logging, os, threading, warnings, structlog
from kvorum.server.logging_setup import configure_logs, log_traceback
configure_logs("a", {as_json})
def fail(*_):
    secret = "what a client stored"
    raise ValueError("two\\nlines")
"""
# Redirects standard error to a pipe that is not read. The alarm kills the process if it blocks.
UNREAD = """
import signal
signal.alarm(10)
log = structlog.get_logger()
before = os.dup(2)
unread, pipe = os.pipe()
os.dup2(pipe, 2)
"""


def stderr_of(code: str, *, as_json: bool = True) -> str:
    program = BEGIN.format(as_json=as_json) + code
    done = subprocess.run(
        [sys.executable, "-W", "always", "-c", program],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout == ""
    return done.stderr


def logged_events(code: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in stderr_of(code).splitlines()]


def test_events_are_logged_if_sys_stderr_has_no_encoding() -> None:
    code = """
import io, sys
sys.stderr = io.StringIO()
configure_logs("a", True)
structlog.get_logger().warning("peer_mute")
"""
    assert [event["event"] for event in logged_events(code)] == ["peer_mute"]


def test_event_is_logged_as_one_json_line_with_node_name() -> None:
    (event,) = logged_events('structlog.get_logger().warning("peer_mute", peer="b", raw=b"x")')
    assert (event["event"], event["level"], event["node"]) == ("peer_mute", "warning", "a")
    assert (event["peer"], event["raw"]) == ("b", "b'x'")
    assert event["timestamp"].endswith("Z")


def test_exception_is_logged_as_one_json_line_with_traceback() -> None:
    events = logged_events(
        """
try:
    fail()
except ValueError as error:
    log_traceback(error)
one = threading.Thread(target=fail, name="mover")
one.start()
one.join()
class Lost:
    __del__ = fail
Lost()
gc.collect()
try:
    fail()
except ValueError:
    logging.exception("odd")
fail()
"""
    )
    names = [event["event"] for event in events]
    assert names == ["traceback", "uncaught", "uncaught", "library", "uncaught"]
    for event in events:
        assert event["node"] == "a"
        assert event["exception"].startswith("Traceback (most recent call last):")
        assert event["exception"].endswith("ValueError: two\nlines")
        assert "client stored" not in json.dumps(event)
        if event["event"] != "library":
            assert event["error"] == repr(ValueError("two\nlines"))


def test_library_logs_and_warnings_are_logged_as_json() -> None:
    logged, warned = logged_events(
        "logging.getLogger('asyncio').warning('slow %s', 1)\nwarnings.warn('old', stacklevel=1)"
    )
    assert (logged["logger"], logged["text"], logged["level"]) == ("asyncio", "slow 1", "warning")
    assert logged.get("exception") is None
    assert "UserWarning: old" in warned["text"]


def test_text_log_traceback_omits_local_variables() -> None:
    text = stderr_of("fail()", as_json=False)
    assert "uncaught" in text
    assert "ValueError: two\n  lines" in text
    assert "client stored" not in text


def test_text_log_escapes_control_characters_and_forged_lines() -> None:
    code = r"""
text = "\x1b[2J\x9b\u202e"
structlog.get_logger().warning("refused", name=text, cause=text + "\nforged")
logging.warning(text)
raise ValueError(text + "\nforged")
"""
    text = stderr_of(code, as_json=False)
    assert all(line.isprintable() and not line.startswith("forged") for line in text.split("\n"))
    assert text.count(r"\x1b[2J\u009b\u202e") == 3


@pytest.mark.parametrize("as_json", [False, True])
def test_each_event_has_one_line_whatever_separators_a_name_contains(as_json: bool) -> None:
    code = r"""
for name in (f"a{separator}forged" for separator in "\n\r\v\x85\u2028"):
    structlog.get_logger().warning("refused", name=name, names=[name], keys={name: 1})
"""
    assert len(stderr_of(code, as_json=as_json).splitlines()) == 5


@requires("linux")
def test_failed_log_writes_are_dropped_and_counted() -> None:
    """Writes fail when the log's disk is full, or when its reader has exited."""
    (event,) = logged_events(
        """
log = structlog.get_logger()
before = os.dup(2)
os.dup2(os.open("/dev/full", os.O_WRONLY), 2)
for _ in range(1000):
    log.warning("lost")
os.dup2(before, 2)
log.warning("found")
"""
    )[-1:]
    assert (event["event"], event["events_lost"]) == ("found", 1000)


def test_logging_does_not_block_on_full_pipe() -> None:
    """The pipe fills up if, for example, the supervisor that reads it is stuck."""
    events = logged_events(
        UNREAD
        + """
for _ in range(2000):
    log.warning("lost")
os.dup2(before, 2)
log.warning("found")
log.warning("more")
"""
    )
    assert [event["event"] for event in events] == ["found", "more"]
    assert events[0]["events_lost"] > 0
    assert "events_lost" not in events[1]


def test_long_event_does_not_block_on_nearly_full_pipe() -> None:
    """A pipe may have room for a short event but not for a long one."""
    events = logged_events(
        UNREAD
        + """
for _ in range(30):
    log.warning("long", text="x" * 10_000)
read = os.read(unread, 1 << 20)
log.warning("found")
os.write(before, read + os.read(unread, 1 << 20))
"""
    )
    assert len(events) > 2
    assert len(events) + events[-1]["events_lost"] == 31


def test_key_in_an_exception_is_not_logged() -> None:
    code = "raise ValueError('kvorum://shop.1:' + 'k' * 27 + '@10.0.0.1:7401/')"
    for as_json in (True, False):
        logged = stderr_of(code, as_json=as_json)
        assert "shop.1:...@10.0.0.1" in logged
        assert "k" * 27 not in logged
