"""Tests commands whose standard streams are closed, full, or unable to encode the output."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.processes.cluster import RunningCluster
from tests.support.requirements import requires


@pytest.fixture
def says(cluster: RunningCluster) -> "Says":
    return Says(cluster)


class Says:
    """A bash shell in which ``kvorum`` connects to the test cluster."""

    def __init__(self, cluster: RunningCluster) -> None:
        self.environment = os.environ | {"KVORUM_NODES": ",".join(cluster.addresses)}

    def __call__(self, text: str) -> tuple[int, str, str]:
        """Run a command line, and return its exit code, standard output and standard error."""
        kvorum = f'kvorum() {{ "{sys.executable}" -m kvorum "$@"; }}; set -o pipefail; '
        done = subprocess.run(
            ["bash", "-c", kvorum + text],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        return done.returncode, done.stdout.decode(), done.stderr.decode()


@pytest.mark.parametrize(
    "line",
    [
        "kvorum put lost v > /dev/full",
        "kvorum put lost v --json > /dev/full",
        "kvorum table list > /dev/full",
        "kvorum --help > /dev/full",
    ],
)
@requires("linux")
def test_output_that_is_lost_is_told_apart_from_a_refusal(says: Says, line: str) -> None:
    code, _, complained = says(line)
    assert (code, len(complained.splitlines())) == (7, 1), complained
    assert "standard output: No space left on device; " in complained
    if "--json" in line:
        assert json.loads(complained)["error"] == "output lost"


@pytest.mark.parametrize("command", ["put lost v", "status", "table list --json", "get --help"])
def test_a_reader_that_has_left_hears_nothing(says: Says, command: str) -> None:
    assert says(f"(sleep 0.5; kvorum {command}) | exec true") == (7, "", "")


@requires("linux")
def test_a_write_is_made_though_its_output_is_lost(says: Says) -> None:
    assert says("kvorum put kept v > /dev/full")[0] == 7
    assert says("kvorum get kept") == (0, "v\n", "")


@requires("linux")
def test_a_refusal_stays_one_though_nobody_can_be_told(says: Says) -> None:
    for line in ("kvorum put k v --w 9", "kvorum trace put k v --blind --w 9"):
        assert says(f"{line} > /dev/full 2> /dev/full")[0] == 1
    assert says("kvorum get never > /dev/full 2>/dev/full")[0] == 3


@requires("linux")
def test_a_note_that_is_lost_is_no_refusal_either(says: Says) -> None:
    says("kvorum put several a --blind; kvorum put several b --blind")
    assert says("kvorum put several c 2> /dev/full")[0] == 7
    assert says("kvorum get several")[1] == "c\n"


def test_streams_that_are_closed_are_no_reason_to_fail(says: Says) -> None:
    assert says("kvorum put closed v >&-") == (0, "", "")
    assert says("kvorum put closed v --json >&-") == (0, "", "")
    assert says("kvorum get closed >&- 2>&-") == (0, "", "")
    assert says("kvorum get closed <&-") == (0, "v\n", "")


def test_a_value_is_not_read_from_a_closed_stream(says: Says) -> None:
    says("kvorum put given v")
    code, _, complained = says("kvorum put given - <&-")
    assert code == 2
    assert "standard input is closed" in complained
    assert says("kvorum get given")[1] == "v\n"


def test_a_trace_ends_as_what_it_traces(says: Says) -> None:
    code, said, complained = says("kvorum trace get nobody")
    assert (code, "responded after" in said) == (3, True)
    assert "'nobody' has no value" in complained


def test_json_is_utf8_whatever_the_key_and_the_locale_are(says: Says) -> None:
    key = r"$'\xff\xfe'"
    for line in (f"kvorum put {key} v", f"kvorum get {key}", f"kvorum explain {key}"):
        code, said, _ = says(f"{line} --json")
        assert (code, json.loads(said)["key"]) == (0, {"base64": "//4="})
    code, said, _ = says("PYTHONIOENCODING=ascii kvorum put é v --json")
    assert (code, json.loads(said)["key"]) == (0, "é")


def test_a_key_that_cannot_be_shown_is_escaped(says: Says) -> None:
    assert (
        r"'\xff\xfe' with sort key 's' has no value"
        in says(r"kvorum get $'\xff\xfe' --table default --sort-key s")[2]
    )
    code, said, complained = says(r"kvorum explain $'\xff'")
    assert (code, complained) == (0, "")
    assert said.startswith(r"'\xff' of default: ")
    code, said, complained = says("PYTHONIOENCODING=ascii kvorum explain é")
    assert (code, complained) == (0, "")
    assert said.startswith(r"'\xe9' of default: ")


def test_the_name_of_a_file_that_is_no_utf8_is_told_as_bytes(says: Says, tmp_path: Path) -> None:
    code, said, _ = says(f"cd {tmp_path}; kvorum aside export $'\\xff' --json")
    assert (code, json.loads(said)["file"]) == (0, {"base64": "/w=="})


def test_a_reader_that_has_seen_enough_ends_a_list_without_an_error(says: Says) -> None:
    with_many = 'for i in $(seq 20000); do echo \'{"key": "many/\'$i\'", "value": "v"}\'; done'
    assert says(f"{with_many} | kvorum import -")[0] == 0
    for command in ("kvorum keys --prefix many/", "kvorum export --prefix many/"):
        code, said, complained = says(f"{command} | head -n 1")
        assert (code, len(said.splitlines()), complained) == (0, 1, "")
