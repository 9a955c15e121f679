"""The ``kvorum secure`` commands, which work without a running cluster."""

import datetime
import re
from pathlib import Path

import pytest
from cryptography import x509

from kvorum.client.net.credentials import NODE, blocks_in
from kvorum.errors import SettingsInvalid
from kvorum.server.tls.certificates import (
    LOCAL_HOSTS,
    credentials_of,
    read_cluster_file,
    read_foreign_file,
)
from kvorum.server.tls.options import SecureOptions
from tests.support.command_line import kvorum


def test_node_certificate_lists_hosts_for_https(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert kvorum("secure", "init").code == 0
    assert "add for example --host" in kvorum("secure", "node", "a").err
    assert names_in(tmp_path / "a.pem") == LOCAL_HOSTS
    result = kvorum("secure", "node", "a", "--host", "db1:7480", "--host", "10.0.0.1")
    assert (result.code, result.err) == (0, "")
    assert names_in(tmp_path / "a.pem") == ("db1", "10.0.0.1", *LOCAL_HOSTS)
    for host in ("0.0.0.0", "https://db1", 64 * "a"):
        code, _, stderr = kvorum("secure", "node", "a", "--host", host)
        assert (code, "--host: " in stderr) == (2, True)


def test_node_certificate_command_applies_the_lifetime_and_validates_the_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert kvorum("secure", "init").code == 0
    for name, days in (("a", 1), (63 * "n", 30)):
        assert kvorum("secure", "node", name, "--days", str(days)).code == 0
        text = (tmp_path / f"{name}.pem").read_text()
        ends = x509.load_der_x509_certificate(blocks_in(text, NODE)[0]).not_valid_after_utc
        left = ends - datetime.datetime.now(datetime.UTC)
        assert round(left / datetime.timedelta(days=1), 2) == days
    assert kvorum("secure", "node", "a", "--days", "99999999999").code == 2
    for name in ("", "../a", "Ä", 64 * "n"):
        result = kvorum("secure", "node", name)
        assert (result.code, "not a valid node name" in result.err) == (2, True)


@pytest.mark.parametrize("name", ["", "./nowhere/cluster.pem"])
def test_error_shows_the_unwritable_path_as_the_user_typed_it(name: str) -> None:
    result = kvorum("secure", "init", name)
    assert (result.code, result.err) == (
        2,
        f"kvorum: settings: {name}: No such file or directory\n",
    )


def names_in(file: Path) -> tuple[str, ...]:
    """Return the host names and addresses in the certificate of a node file."""
    certificate = x509.load_der_x509_certificate(blocks_in(file.read_text(), NODE)[0])
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return tuple(str(name.value) for name in names if name.value != "kvorum://node/a")


def test_file_for_an_external_ca_rotates_only_its_secret(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)

    def file_after(command: str, code: int = 0):
        assert kvorum("secure", *command.split()).code == code
        return read_foreign_file(Path("cluster.pem"))

    kvorum("secure", "init", "company.pem")
    old = file_after("init --ca company.pem")
    for refused in ("rotate", "rotate --finish"):
        assert file_after(refused, 2) == old
    both = file_after("rotate --keys")
    assert file_after("rotate --keys", 2) == both
    new = file_after("rotate --finish")
    assert both.secrets == new.secrets + old.secrets
    assert new.authorities == old.authorities
    assert all(each.requires_proof for each in (old, both, new))


def test_file_for_a_machine_is_valid_for_its_nodes_and_no_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert kvorum("secure", "init").code == kvorum("secure", "node", "m2").code == 0
    options = SecureOptions(tmp_path / "m2.pem")
    for node in ("m2", "m2-1", "m2-64"):
        assert not credentials_of(options, node, ()).is_own
    for node in ("m3-1", "m21", "m2-a", "m2-1-1", "m"):
        with pytest.raises(SettingsInvalid, match=f"not for node {node}:"):
            credentials_of(options, node, ())


def test_file_for_a_node_never_replaces_the_cluster_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert kvorum("secure", "init").code == 0
    before = (tmp_path / "cluster.pem").read_bytes()
    assert kvorum("secure", "node", "cluster").code == 2
    assert (tmp_path / "cluster.pem").read_bytes() == before


def test_balancer_gets_a_server_certificate_without_access_to_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert kvorum("secure", "init").code == 0
    for hosts in ((), ("--host", "0.0.0.0")):
        refused = kvorum("secure", "balancer", *hosts)
        assert (refused.code, "--host" in refused.err) == (2, True)
    assert kvorum("secure", "balancer", "--host", "db.example", "--host", "10.0.0.100").code == 0
    text = Path("balancer.pem").read_text()
    assert re.findall("BEGIN (.*?)-", text) == ["CERTIFICATE", "PRIVATE KEY"]
    certificate = x509.load_pem_x509_certificate(text.encode())
    certificate.verify_directly_issued_by(read_cluster_file(Path("cluster.pem")).ca)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert [str(name.value) for name in names] == ["db.example", "10.0.0.100"]
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [x509.ExtendedKeyUsageOID.SERVER_AUTH]
