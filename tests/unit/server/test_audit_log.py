"""Tests for the audit log, which records refused logins and requested changes."""

import json
from pathlib import Path

import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.ring import Ring
from kvorum.server.audit_log import DROPPED_REPORT_SECONDS, AuditFile
from kvorum.server.environment import REPORTS_PER_SECOND, ServerEnvironment
from tests.support.fakes.http_node import FakeLoop
from tests.support.members import some_topology


def test_audit_log_records_every_change_but_limits_entries_for_refused_logins(
    tmp_path: Path,
) -> None:
    env = ServerEnvironment(Ring(some_topology(1, 1)), NodeConfig(), 1)
    file = tmp_path / "audit.json"
    env.audit = AuditFile(file, "a")
    loop = FakeLoop()
    env.call_later = loop.call_later
    count = 3 * REPORTS_PER_SECOND
    for number in range(count):
        env.report("login_refused", peer="10.0.0.9:1")
        env.report("change_asked", user="shop", what="TableDrop", subject=f"t{number}")
        env.report("peer_connected", member=2)
        if number == 1:
            file.rename(tmp_path / "moved.json")
    assert len((tmp_path / "moved.json").read_text().splitlines()) == 4
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    assert [line["subject"] for line in lines if line["event"] == "change_asked"] == [
        f"t{number}" for number in range(2, count)
    ]
    assert len(lines) == count - 2 + REPORTS_PER_SECOND - 2
    assert {line["node"] for line in lines} == {"a"}
    assert file.stat().st_mode & 0o077 == 0
    loop.ring(DROPPED_REPORT_SECONDS)
    (dropped,) = map(json.loads, file.read_text().splitlines()[len(lines) :])
    assert (dropped["event"], dropped["what"]) == ("audit_dropped", "login_refused")
    assert dropped["count"] == count - REPORTS_PER_SECOND
    assert not loop.timers


def test_secret_in_any_detail_reaches_neither_the_audit_log_nor_the_events(tmp_path: Path) -> None:
    env = ServerEnvironment(Ring(some_topology(1, 1)), NodeConfig(), 1)
    env.audit = AuditFile(file := tmp_path / "audit.json", "a")
    env.call_later = FakeLoop().call_later
    key = "k" * 27
    url = f"kvorum://shop.1:{key}@10.0.0.1:7401/"
    for _ in range(2 * REPORTS_PER_SECOND):
        env.report("change_asked", subject=url, arguments={"rights": {url: 1}, "names": [url]})
        env.report("not_allowed", wanted=f"read {url}")
    assert "shop.1" in file.read_text()
    assert key not in file.read_text() + str(env.events)


def test_unwritable_audit_file_prevents_startup_but_does_not_stop_a_running_node(
    tmp_path: Path,
) -> None:
    with pytest.raises(SettingsInvalid, match=r"--audit .*No such file"):
        AuditFile(tmp_path / "missing" / "audit.json", "a")
    folder = tmp_path / "gone"
    folder.mkdir()
    audit = AuditFile(folder / "audit.json", "a")
    (folder / "audit.json").unlink()
    folder.rmdir()
    audit.write(0, "change_asked", {"user": "shop"})
    audit.write_dropped(0)
    folder.mkdir()
    audit.write_dropped(0)
    dropped = json.loads((folder / "audit.json").read_text())
    assert (dropped["what"], dropped["user"], dropped["count"]) == ("change_asked", "shop", 1)


def test_name_cannot_begin_a_line_of_the_audit_log(tmp_path: Path) -> None:
    env = ServerEnvironment(Ring(some_topology(1, 1)), NodeConfig(), 1)
    file, name = tmp_path / "audit.json", "имя\n\x85\u2028forged"
    env.audit = AuditFile(file, "a")
    env.report("change_asked", user="shop", what="TableDrop", subject=name)
    (line,) = file.read_text(encoding="utf-8").splitlines()
    assert "имя" in line
    assert json.loads(line)["subject"] == name
