"""Command dispatch without a cluster: help, usage errors, exit codes and the error format."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum import __version__
from kvorum.cli.framework import error_handling, registry
from kvorum.errors import (
    InUse,
    KvorumError,
    NoNodeReachable,
    NotNow,
    OutcomeUnknown,
    QuorumNotMet,
    SettingsInvalid,
    SiblingsError,
)
from kvorum.local.node_failure import NodeFailed
from kvorum.model.cluster.topology import decode_topology
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (QuorumNotMet("too few"), 1),
        (NoNodeReachable("nobody"), 1),
        (error_handling.CommandFailed("lost"), 1),
        (SettingsInvalid("wrong"), 2),
        (error_handling.NotFound("nothing"), 3),
        (OutcomeUnknown("perhaps", b"id"), 4),
        (SiblingsError((b"a", b"b"), b""), 5),
        (InUse("taken"), 6),
        (NotNow("the disk is full"), 1),
        (NodeFailed("node a ended", 6), 6),
        (NodeFailed("node a ended", 2), 2),
        (NodeFailed("node a ended", -9), 1),
    ],
)
def test_every_error_has_its_exit_code(error: KvorumError, code: int) -> None:
    assert error_handling.report(error, as_json=False) == code


def test_json_error_contains_all_documented_fields(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert error_handling.report(OutcomeUnknown("perhaps", b"\x01"), as_json=True) == 4
    document = json.loads(capsys.readouterr().err)
    assert_mentions(document.pop("message"), "perhaps", "may or may not")
    assert document == {
        "error": "outcome unknown",
        "kind": "OutcomeUnknown",
        "exit_code": 4,
        "put_id": "01",
    }


def test_text_error_starts_with_program_name_and_label(capsys: pytest.CaptureFixture[str]) -> None:
    error: KvorumError = SiblingsError((b"a", b"b"), b"")
    assert error_handling.report(error, as_json=False) == 5
    assert capsys.readouterr().err.startswith("kvorum: siblings: the key has 2 values")


def test_version_output_shows_the_release_and_the_build_type() -> None:
    assert kvorum("--version") == (0, f"kvorum {__version__} (pure Python)\n", "")


SLOW_IMPORTS = {
    "asyncio", "boto3", "kvorum.client.async_client", "kvorum.server", "kvorum.simulator",
    "kvorum.storage", "lmdb", "prometheus_client", "psutil", "rich", "rocksdict", "ssl",
    "structlog", "uvloop", "xxhash",
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "unwanted"),
    [
        ("import kvorum", SLOW_IMPORTS | {"click", "msgspec"}),
        ("import kvorum; kvorum.connect", SLOW_IMPORTS | {"click", "msgspec"}),
        ("import kvorum; kvorum.Client", SLOW_IMPORTS | {"click"}),
        (
            "from kvorum.cli.main import run; run(['--help'])",
            SLOW_IMPORTS | {"msgspec", "kvorum.client"},
        ),
        (
            "from kvorum.cli.main import run; run(['get', 'k', '-t', 'carts'])",
            SLOW_IMPORTS
            | {"difflib", "locale", "pathlib", "kvorum.cli.node.settings", "kvorum.client.changes"},
        ),
        ("import kvorum.cli.node.serve, kvorum.server.process", {"rich"}),
    ],
)
def test_startup_does_not_import_unneeded_modules(program: str, unwanted: set[str]) -> None:
    begin = "import sys; before = {*sys.modules}; "
    end = "; print(*{*sys.modules} - before, file=sys.stderr)"
    done = subprocess.run(
        [sys.executable, "-c", begin + program + end], capture_output=True, text=True, check=True
    )
    imported = set(done.stderr.split())
    assert "kvorum" in imported
    assert not imported & unwanted


def test_help_lists_every_command_within_terminal_width(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    code, output, _ = kvorum("--help")
    assert code == 0
    assert max(map(len, output.splitlines())) <= 60
    for panel, below in registry.COMMANDS.items():
        assert f"\n{panel}:\n" in output
        for name in below:
            assert f"\n  {name} " in output


def test_help_never_breaks_the_name_of_an_option(monkeypatch: pytest.MonkeyPatch) -> None:
    for width in range(60, 80):
        monkeypatch.setenv("COLUMNS", str(width))
        output = kvorum("put", "--help").out
        assert output.count("--if-absent") == 2
        assert not re.search(r"-$", output, re.M)
        assert output.isascii()


@pytest.mark.parametrize("name", registry.NAMES)
def test_command_summary_in_the_registry_matches_the_help_text(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "1000")
    usage, _, summary, *_ = kvorum(*name.split(), "--help").out.splitlines()
    assert usage.startswith(f"Usage: kvorum {name} ")
    assert (registry.NAMES[name].summary or summary) == summary


@pytest.mark.parametrize("word", registry.SUGGESTIONS)
def test_typing_a_command_of_another_database_suggests_kvorum_equivalents(word: str) -> None:
    assert registry.find_command(word.split())[0] != word
    code, _, output = kvorum(*word.split())
    names = registry.SUGGESTIONS[word].split(", ")
    assert (code, output.count("\nkvorum ")) == (2, len(names))
    assert "--help` lists all commands" in output.splitlines()[-1]
    assert all(registry.find_command(name.split())[1] for name in names)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("gett k", "did you mean get?"),
        ("table lst", "did you mean list?"),
        ("drop carts", "use kvorum table drop"),
        ("SET a b", "use kvorum put"),
        ("start c", "kvorum serve: Run a node"),
        ("stop c", "kvorum leave: Remove"),
        ("table delete carts", "use kvorum table drop"),
        ("get k --tabel t", "did you mean --table?"),
        ("get k -table t", "did you mean --table?"),
        ("get -x", "begins with a dash, put '--' before it"),
        ("--nodes a:1 get k", "after the command name"),
        ("get my key", "needs quotes"),
        ("keys carts", "a table is selected with --table"),
        ("get", "KEY is missing"),
        ("init f", "--node NAME=HOST:PORT[,cores=N][,region=R][,zone=Z][,weight=N] is required"),
        ("put k v --durability some", "none or one or quorum or all"),
        ("get --r 0 --help", "must be at least 1"),
        ("get k -5", "unexpected argument '-5'"),
        ("get k --r -1", "--r '-1': must be at least 1"),
        ("get k --r x", "must be a whole number"),
        ("get k --timeout nan", "must be a number"),
        ("get k --r", "'--r' requires an argument"),
        ("get k --json=1", "'--json' does not take a value"),
        ("table set t --ttl 9999999999999", "3162240000"),
        ("table create t --max-siblings 9999999999999", "10000"),
        ("table set t --max-record-bytes 9999999999999", "1073741824"),
    ],
)
def test_usage_error_suggests_correction(typed: str, meant: str) -> None:
    code, _, output = kvorum(*typed.split())
    assert (code, output[:15]) == (2, "kvorum: usage: ")
    assert meant in output


NO_UTF8 = "\udcff"  # Python decodes the byte 0xff in a command-line argument to this surrogate.
INVALID_COMMAND_LINES = [
    ["nonsense"],
    ["get"],
    ["get", "k", "--r", "0"],
    ["put", "k"],
    ["put", "k", "v", "--file", "f"],
    ["put", "k", "--file", "/nonexistent/file"],
    ["put", "k", "v", "--blind", "--context", "AA"],
    ["put", "k", "v", "--durability", "some"],
    ["table", "drop", "t"],
    ["table", "show"],
    ["aside", "--via"],
    ["get", "q", "--table", NO_UTF8],
    ["get", "q", "--nodes", NO_UTF8],
    ["put", "q", "v", "--content-type", NO_UTF8],
    ["table", "create", NO_UTF8],
    ["aside", "list", "--node", NO_UTF8],
    ["table", "create", "t", "--ttl", "9" * 30],
    ["aside", "discard", "--all"],
    ["get", "k", "--nodes", "host:99999"],
    ["get", "zz", "--hex-key"],
    ["aside", "restore", "zz", "--hex-key"],
    ["bench", "--distribution", "normal"],
    ["bench", "--keys", "5"],
    ["evaluate", "--only", "7.1"],
    ["table", "drop", "t", "--id", "zz"],
    ["table", "drop", "t", "--yes", "--id", ""],
    ["serve", "--name", "a", "--topology", "/nonexistent/topology.json"],
    ["up", "--config", "/nonexistent/node.toml"],
]


@pytest.mark.parametrize("arguments", INVALID_COMMAND_LINES)
def test_usage_and_settings_errors_exit_with_code_2_in_every_output_format(
    arguments: list[str],
) -> None:
    code, _, output = kvorum(*arguments)
    assert (code, output != "") == (2, True)
    code, result, output = kvorum(*arguments, "--json")
    assert (code, result) == (2, "")
    document = json.loads(output)
    assert document["exit_code"] == 2
    assert document["error"] in ("usage", "settings")
    assert document["kind"]
    assert document["message"]


def test_json_usage_error_identifies_the_invalid_option() -> None:
    assert json.loads(kvorum("get", "k", "--r", "0", "--json").err) == {
        "error": "usage",
        "kind": "BadParameter",
        "message": "--r '0': must be at least 1",
        "exit_code": 2,
    }


def test_arguments_after_double_dash_are_not_options() -> None:
    assert kvorum("get", "--r", "0", "--", "--json").err.startswith("kvorum: usage: ")


@pytest.mark.parametrize("option", ["--log-json", "--json"])
def test_serve_reports_startup_errors_as_json_if_json_logging_is_on(option: str) -> None:
    done = kvorum("serve", "--name", "a", "--topology", "/nonexistent/t.json", option)
    assert json.loads(done.err)["kind"] == "SettingsInvalid"
    assert "--topology" in json.loads(kvorum("serve", "--name", "a", option).err)["message"]


def test_help_is_text_even_with_json_flag() -> None:
    code, output, _ = kvorum("get", "--json", "--help")
    assert (code, "Usage: kvorum get" in output) == (0, True)


def test_connection_error_shows_the_address_and_gives_advice(nobody: str) -> None:
    code, _, output = kvorum("get", "k", "--nodes", nobody)
    assert (code, f"{nobody}: Connection refused" in output) == (1, True)
    assert "kvorum up" in output, "how to get one"
    assert "KVORUM_NODES" in output


def test_a_second_ctrl_c_ends_a_command_without_a_traceback() -> None:
    program = """if True:
        import signal, sys
        from kvorum.cli import main
        main.close_standard_streams = lambda: signal.raise_signal(signal.SIGINT)
        sys.argv = ["kvorum", "--version"]
        main.main()
    """
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (130, b"")


def test_init_command_writes_the_topology_and_reports_the_placement(tmp_path: Path) -> None:
    file = tmp_path / "topology.json"
    nodes = [f"--node={name}=127.0.0.1:{7401 + at},zone={name}" for at, name in enumerate("abcd")]
    output = json.loads(kvorum("init", str(file), *nodes, "--partitions", "64", "--json").out)
    topology = decode_topology(file.read_bytes())
    assert (topology.n, len(topology.partitions), len(topology.members)) == (3, 64, 4)
    assert output["cluster"] == topology.cluster_id.hex()
    assert output["placement"]["zone_violations"] == 0


def test_up_command_refuses_to_create_a_cluster_over_existing_data(tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / name / "store").mkdir(parents=True)
        (tmp_path / name / "store" / "identity").write_text("{}")
    (tmp_path / "a.log").write_text("")
    for engine in ("lmdb", "memory"):
        code, _, output = kvorum("up", "--data", str(tmp_path), "--engine", engine)
        assert code == 2
        assert "topology.json is missing, but" in output
        assert "contains data of the nodes a, b," in output
    assert sorted(one.name for one in tmp_path.iterdir()) == ["a", "a.log", "b"]


@pytest.mark.parametrize(
    ("node", "options", "expected"),
    [
        ("a=127.0.0.1:7401", ["--n", "1", "--r", "2"], "--r 2: .* 1 and n=1"),
        ("a=127.0.0.1:7401", ["--w", "4"], "--w 4: .* 1 and n=3"),
        ("a=127.0.0.1:7401", ["--r", "0"], "--r 0: .* 1 and n=3"),
        *((node, [], "settings") for node in (
            "a", "a=127.0.0.1", "a=127.0.0.1:x", "A b=127.0.0.1:1", "a=h:1,weight=0",
        )),
    ],
)  # fmt: skip
def test_init_writes_no_file_for_invalid_arguments(
    node: str, options: list[str], expected: str, tmp_path: Path
) -> None:
    file = tmp_path / "topology.json"
    code, _, output = kvorum("init", str(file), "--node", node, *options)
    assert (code, file.exists()) == (2, False)
    assert re.search(expected, output)


def test_init_command_overwrites_a_file_only_with_the_force_flag(tmp_path: Path) -> None:
    file = tmp_path / "topology.json"
    file.write_text("precious")
    init = ("init", str(file), "--node", "a=127.0.0.1:7401")
    code, _, output = kvorum(*init)
    assert (code, "--force" in output, file.read_text()) == (2, True, "precious")
    assert kvorum(*init, "--force").code == 0
    topology = decode_topology(file.read_bytes())
    assert (topology.n, topology.default_r) == (3, 2)


def test_up_command_rejects_options_that_contradict_the_existing_cluster(tmp_path: Path) -> None:
    assert kvorum("init", str(tmp_path / "topology.json"), "--node", "a=127.0.0.1:7401").code == 0
    for arguments, expected in (
        (["--nodes", "3"], "--nodes 1"),
        (["--nodes", "1", "--port", "7501"], "--port 7401"),
        (["--nodes", "1", "--engine", "memory"], "--engine memory"),
    ):
        code, _, output = kvorum("up", "--data", str(tmp_path), *arguments)
        assert (code, expected in output) == (2, True)
