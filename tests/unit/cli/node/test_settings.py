"""Loading settings from files and the environment, and the errors for invalid settings."""

import json
import os
from pathlib import Path

import pytest

from kvorum.base.config import MEANINGS, NodeConfig
from kvorum.cli.framework.common_options import connect_to
from kvorum.cli.main import run
from kvorum.cli.node.settings import read_config, read_topology
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, encode_topology, make_topology
from kvorum.server.disk.atomic_write import write_atomically
from tests.support.command_line import kvorum
from tests.support.fakes.fake_node import FakeNode
from tests.support.mentions import assert_mentions
from tests.support.requirements import requires


def test_environment_overrides_settings_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text("request_timeout_ms = 1_000\nclients_max = 7\n")
    config = read_config(file, {"KVORUM_REQUEST_TIMEOUT_MS": "2000", "KVORUM_NODES": "x:1"})
    assert (config.request_timeout_ms, config.clients_max) == (2000, 7)


@pytest.mark.parametrize(
    ("content", "variables", "expected"),
    [
        (
            b"request_timeout_ms = 'soon'",
            {},
            "request_timeout_ms: expected an integer, got 'soon",
        ),
        (b"request_timeout_ms = '2000'", {}, "got '2000'; write request_timeout_ms = 2000"),
        (b"request_timeout_ms = 0", {}, "node.toml: request_timeout_ms must be above 0"),
        (b"request_timeout = 5", {}, "node.toml: request_timeout: there is no such setting"),
        (b"request_timeout_ms", {}, "node.toml: invalid TOML"),
        ("\n# Zoë".encode("latin-1"), {}, "line 2 .*save .*UTF-8"),
        (b"", {"KVORUM_REQUEST_TIMEOUT": "5"}, "did you mean KVORUM_REQUEST_TIMEOUT_MS"),
        (b"", {"KVORUM_CLIENT_MAX": "5"}, "KVORUM_CLIENT_MAX: "),
        (b"", {"KVORUM_CLIENTS_MAX": "much"}, "CLIENTS_MAX: expected an integer, got 'much'"),
        (b"", {"KVORUM_CLIENTS_MAX": "-1"}, "CLIENTS_MAX: clients_max .*above 0.* -1"),
    ],
)
def test_error_for_an_invalid_setting_shows_its_source_and_the_fix(
    tmp_path: Path, content: bytes, variables: dict[str, str], expected: str
) -> None:
    file = tmp_path / "node.toml"
    file.write_bytes(content)
    with pytest.raises(SettingsInvalid) as caught:
        read_config(file, variables)
    caught.match(expected)


def test_unknown_size_limit_is_rejected_in_a_file_and_in_a_variable(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text("missed_keys_bytes_max = 1000\n")
    with pytest.raises(SettingsInvalid, match="missed_keys_bytes_max"):
        read_config(file, {})
    with pytest.raises(SettingsInvalid, match="KVORUM_MISSED_KEYS_BYTES_MAX"):
        read_config(None, {"KVORUM_MISSED_KEYS_BYTES_MAX": "1000"})


def test_empty_and_unrelated_variables_are_ignored() -> None:
    variables = {
        "KVORUM_MISSED_KEYS_BYTES_MAX": "",
        "KVORUM_SERVICE_PORT": "7401",
        "UPLOAD_BYTES_MAX": "1000",
    }
    assert read_config(None, variables) == NodeConfig()


@pytest.mark.parametrize("given", ["2000\r", '"2000"', " 2000 "])
def test_quotes_and_whitespace_in_variables_are_ignored(given: str) -> None:
    assert read_config(None, {"KVORUM_REQUEST_TIMEOUT_MS": given}).request_timeout_ms == 2000


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_files_with_byte_order_mark_and_crlf_are_accepted(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "node.toml"
    file.write_bytes("# Zoë\r\nclients_max = 7\r\n".encode(encoding))
    assert read_config(file, {}).clients_max == 7
    members = (Member(id=1, name="a", host="127.0.0.1", port=7401),)
    topology = make_topology(members, 1, 16, bytes(ENTROPY_BYTES))
    text = encode_topology(topology).decode().replace("\n", "\r\n")
    file.write_bytes(text.encode(encoding))
    assert read_topology(file) == topology


def test_error_identifies_a_missing_or_invalid_topology_file(tmp_path: Path) -> None:
    file = tmp_path / "topology.json"
    with pytest.raises(SettingsInvalid, match=r"topology\.json: No such file"):
        read_topology(file)
    file.write_text("{")
    with pytest.raises(SettingsInvalid, match=r"topology\.json: not JSON"):
        read_topology(file)


def test_invalid_node_address_is_reported_as_a_settings_error() -> None:
    with pytest.raises(SettingsInvalid, match="KVORUM_NODES: address 'host:none'"):
        connect_to("host:none")


def test_settings_command_shows_effective_values_and_rejects_invalid_ones(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "node.toml"
    file.write_text("clients_max = 7\n")
    assert run(["settings", "--config", str(file), "--json"]) == 0
    shown = json.loads(capfd.readouterr().out)
    assert shown["clients_max"] == {
        "value": 7,
        "default": NodeConfig().clients_max,
        "meaning": MEANINGS["clients_max"],
    }
    file.write_text("clients_max = 0\n")
    assert run(["settings", "--config", str(file)]) == 2
    assert "clients_max must be above 0" in capfd.readouterr().err


def test_command_warns_if_client_zone_has_no_nodes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("KVORUM_ZONE", "nroth")
    with FakeNode() as node, connect_to(node.address):
        pass
    assert_mentions(capsys.readouterr().err, "KVORUM_ZONE", "no node")


@pytest.mark.parametrize("name", ["sqlite3", "SQLITE"])
def test_error_for_an_unknown_engine_points_to_the_settings_file(name: str, tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text(f'engine = "{name}"\n')
    with pytest.raises(SettingsInvalid, match=f"node.toml: engine '{name}' is unknown; .* sqlite"):
        read_config(file, {})


@requires("root")
@pytest.mark.parametrize(("before", "after"), [(0o600, 0o600), (0o640, 0o640), (0o644, 0o600)])
def test_file_that_root_replaces_stays_readable_for_the_service(before, after, tmp_path) -> None:
    file = tmp_path / "cluster.pem"
    file.touch()
    file.chmod(before)
    os.chown(file, 1234, 5678)
    write_atomically(file, b"rotated")
    status = file.stat()
    assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (1234, 5678, after)


@pytest.mark.parametrize("options", [(), ("--json",)], ids=["table", "json"])
@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("mysql://ann:hunter2@db:3306/shop", "mysql://ann:...@db:3306/shop"),
        ("mysql://ann:a@hunter2/:b@db/shop", "mysql://ann:...@db/shop"),
        ("ann:hunter2@db/shop", "ann:...@db/shop"),
        ("mysql://db/shop?password=hunter2&x=1", "mysql://db/shop?password=...&x=1"),
        ("mysql://ann@db:3306/shop", "mysql://ann@db:3306/shop"),
    ],
)
def test_settings_command_masks_passwords(url, shown, options, monkeypatch) -> None:
    monkeypatch.setenv("KVORUM_ENGINE_URL", url)
    result = kvorum("settings", *options)
    assert shown in result.out
    assert "hunter2" not in result.out + result.err
