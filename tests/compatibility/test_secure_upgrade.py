"""A secure cluster can run on a cluster file of 0.2.0, and can then revoke that file."""

import subprocess
import sys
from pathlib import Path

import pytest

import kvorum
from kvorum.client.net.credentials import pem_of
from kvorum.server.tls.certificates import new_cluster, read_trust
from tests.compatibility.release_order import release_named
from tests.compatibility.sources import extract_source
from tests.support import command_line
from tests.support.company_ca import replace_file, write_certificate
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.waiting import wait_for


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_external", [False, True], ids=["own CA", "external CA"])
def test_upgraded_cluster_drops_a_node_that_misses_a_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_external: bool
) -> None:
    extract_source(release_named("0.2.0"), tmp_path / "old")
    assert (tmp_path / "old" / "kvorum").is_dir()
    as_old = ["env", f"PYTHONPATH={tmp_path / 'old'}"]
    company, file = new_cluster(), tmp_path / "cluster.pem"
    (tmp_path / "ca.crt").write_text(pem_of(company.trusted))
    init = [sys.executable, "-m", "kvorum", "secure", "init", *["--ca=ca.crt"] * is_external]
    subprocess.run([*as_old, *init], cwd=tmp_path, check=True)

    def prepare(cluster: RunningCluster) -> None:
        for name, node in cluster.processes.items():
            replace_file(own := tmp_path / f"{name}.pem", file.read_bytes())
            node._command = [word.replace(str(file), str(own)) for word in node._command]
            if is_external:
                write_certificate(certificate := tmp_path / f"{name}.crt", company)
                node._command += [f"--certificate={certificate}", f"--key={certificate}"]

    def status(name: str):
        with kvorum.connect(
            cluster.processes[name].address, secure=str(tmp_path / f"{name}.pem")
        ) as client:
            return client.status(name)

    def peers_of(name: str) -> str:
        return "".join(peer.name for peer in status(name).peers if peer.connected)

    def rotate(option: str) -> None:
        assert command_line.kvorum("secure", "rotate", str(file), option).code == 0
        for name in "ab":
            replace_file(tmp_path / f"{name}.pem", file.read_bytes())
        wanted = read_trust(file)[0].fingerprint
        wait_for("reload", lambda: all(status(name).cluster_file_id == wanted for name in "ab"))

    with running_cluster(3, "lmdb", partitions=16, secure=str(file), prepare=prepare) as cluster:
        for name in "abc":
            with cluster.connect() as client:
                client.table("default").put(name, b"kept", w=3)

        rotate("--keys")
        monkeypatch.setenv("KVORUM_SECURE", str(file))
        check = command_line.kvorum("status", "--check", f"--nodes={cluster.addresses[0]}")
        assert status("c").cluster_file_id in check.out + check.err
        rotate("--finish")
        wait_for("revocation", lambda: list(map(peers_of, "abc")) == ["b", "a", ""])
        replace_file(tmp_path / "c.pem", file.read_bytes())
        wait_for("return of c", lambda: peers_of("a") == "bc")
        with cluster.connect() as client:
            assert [client.table("default").get(name).value for name in "abc"] == [b"kept"] * 3

        (tmp_path / "a.pem").write_text("")
        wait_for("warning", lambda: "certificate_not_renewed" in cluster.logs())
        check = command_line.kvorum("status", "--check", f"--nodes={cluster.addresses[0]}")
        assert check.code
        assert "a.pem" in check.out + check.err
