"""An export does not expose a private file, and does not pass for complete if it is not."""

import csv
import gzip
import io
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvorum.cli.data.export import atomic_output
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to, kvorum


@pytest.mark.parametrize("name", ["out.jsonl", "out.jsonl.gz"])
@pytest.mark.parametrize("mode", [0o600, 0o664, 0o400])
def test_replacement_has_the_mode_of_the_old_file_from_its_first_byte(
    tmp_path: Path, name: str, mode: int
) -> None:
    file = tmp_path / name
    file.touch()
    file.chmod(mode)
    with atomic_output(str(file)) as write:
        assert [path.stat().st_mode & 0o777 for path in tmp_path.iterdir()] == [mode, mode]
        write(b"secret")
    assert file.stat().st_mode & 0o777 == mode
    data = file.read_bytes()
    assert (gzip.decompress(data) if name.endswith(".gz") else data) == b"secret"


def test_commands_fail_or_warn_with_too_few_owners(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "out.jsonl"
    with Cluster(nodes=5) as cluster:
        connect_commands_to(cluster, monkeypatch)
        client = cluster.client()
        client.table("default").put("alice", b"1", w=3)
        names = {member.id: member.name for member in client.topology.members}
        cluster.kill("".join(names[one] for one in client.explain("default", "alice").owners[:2]))
        assert kvorum("export", str(file)).code != 0
        assert not file.exists()
        assert kvorum("keys").code != 0
        assert kvorum("range", "alice").code != 0
        for words in (
            ("export", "--allow-incomplete"),
            ("export", "--allow-incomplete", "--format", "csv"),
            ("keys", "--allow-incomplete", "--json"),
            ("range", "alice", "--json", "--sloppy"),
        ):
            result = kvorum(*words)
            assert (result.code, "alice" in result.out, "'default'" in result.err) == (
                0,
                True,
                True,
            )
        assert "alice" in kvorum("export", "--r", "1").out


@pytest.fixture
def permissive_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.usefixtures("permissive_umask")
def test_new_exports_and_topology_files_are_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = {
        "out.jsonl": ("export",),
        "out.csv.gz": ("export",),
        "written.json": ("topology", "--write"),
        "initial.json": ("init", "--node", "a=127.0.0.1:7401"),
        "forced.json": ("init", "--force", "--node", "a=127.0.0.1:7401"),
    }
    with Cluster(nodes=1) as cluster:
        connect_commands_to(cluster, monkeypatch)
        for name, words in commands.items():
            assert kvorum(*words, str(tmp_path / name)).code == 0
        modes = {file.name: file.stat().st_mode & 0o777 for file in tmp_path.iterdir()}
        assert modes == dict.fromkeys(commands, 0o600)
        (shared := tmp_path / "written.json").chmod(0o640)
        assert kvorum("topology", "--write", str(shared)).code == 0
        assert shared.stat().st_mode & 0o777 == 0o640


def test_csv_on_standard_output_has_no_formula_and_is_imported_without_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    texts = ["=1+1", "+A1", "-A1", "@A1", "\t=A1", " =A1", "\n=A1", "\uff1dA1", "'=A1", "' =A1"]
    with Cluster(nodes=1) as cluster:
        connect_commands_to(cluster, monkeypatch)
        client = cluster.client()
        for text in texts:
            content_type = text if text.isascii() and text.isprintable() else ""
            client.table("default").put(
                text, text.encode(), sort_key=text, content_type=content_type
            )
        exported = kvorum("export", "--format", "csv").out
        cells = [cell for row in csv.reader(io.StringIO(exported)) for cell in row]
        assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@\uff1d"))] == []
        (file := tmp_path / "out.csv").write_bytes(exported.encode())
        client.create_table("copy")
        assert kvorum("import", str(file), "--table", "copy").code == 0
        original, copy = (kvorum("export", "--table", name).out for name in ("default", "copy"))
        assert sorted(copy.splitlines()) == sorted(original.splitlines())
        assert len(copy.splitlines()) == len(texts)
