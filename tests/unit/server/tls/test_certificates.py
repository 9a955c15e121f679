"""Tests for node certificates before, during and after a rotation of the cluster's CA."""

import ssl
import time
import warnings
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from kvorum.client.net.addresses import Address
from kvorum.client.net.credentials import blocks_in, lasting_ca, read_connection_config
from kvorum.client.net.tls import TlsFailed, TlsStream
from kvorum.errors import SettingsInvalid
from kvorum.server.tls.certificates import (
    ClusterFile,
    finished,
    foreign_file,
    issue,
    new_cluster,
    node_file,
    read_cluster_file,
    rotated,
)
from kvorum.server.tls.node_identity import Security
from kvorum.server.tls.options import SecureOptions
from tests.support.company_ca import replace_file


def security_of(folder: Path, name: str, cluster: ClusterFile) -> Security:
    """Write a cluster file, and return the TLS configuration that node ``name`` builds from it."""
    file = folder / f"{name}.pem"
    file.touch(0o600)
    file.write_bytes(cluster.encode())
    assert read_cluster_file(file).encode() == cluster.encode()
    return Security(SecureOptions(file), name, ["10.0.0.1"], plain_too=False)


def handshake(caller: Security, accepted: Security) -> tuple[str, str]:
    """Run a TLS handshake between two nodes, and return the peer name that each side sees."""
    client = TlsStream(caller.contexts.outbound)
    server = TlsStream(accepted.contexts.native, accepted=True)
    to_server = client.start()
    while to_server:
        server.receive(to_server)
        client.receive(server.take_output())
        to_server = client.take_output()
    assert server.receive(client.encrypt(b"hello")) == b"hello"
    return client.node, server.node


def test_nodes_in_adjacent_ca_rotation_phases_can_connect(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=False)
    a, b = security_of(tmp_path, "a", old), security_of(tmp_path, "b", both)
    c = security_of(tmp_path, "c", finished(both))
    for client, server in [(a, b), (b, a), (b, c), (c, b)]:
        assert handshake(client, server) == (server.member, client.member)
    with pytest.raises(TlsFailed, match="another cluster's CA"):
        handshake(c, a)


def test_old_credentials_stay_valid_until_rotation_finishes(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=True)
    (tmp_path / "both.pem").write_bytes(both.encode())
    assert both.users_keys[1:] == old.users_keys
    assert finished(both).users_keys == both.users_keys[:1]
    (tmp_path / "old.pem").write_bytes(old.encode())
    configs = [
        read_connection_config("a:1", str(tmp_path / f"{name}.pem")) for name in ("old", "both")
    ]
    assert configs[0].key == configs[1].key
    assert configs[1].ca.endswith(configs[0].ca)
    # New connection URLs trust only the new CA, so they are safe even if the old CA was stolen.
    for text in (both.encode(), node_file(both, "b", [], 30)):
        assert b"".join(lasting_ca(text.decode())) + configs[0].ca == configs[1].ca
    # A client that trusts only the old CA still connects, through the cross-signed certificate.
    trust = configs[0].trust()
    assert trust is not None
    node = TlsStream(security_of(tmp_path, "b", both).contexts.http, accepted=True)
    client = trust.connect(configs[0].addresses[0])
    node.receive(client.start())
    client.receive(node.take_output())
    assert client.is_open
    assert client.node == "b"


@pytest.mark.parametrize("cut", [0, 100, 600, 800])
def test_truncated_cluster_file_is_rejected(tmp_path: Path, cut: int) -> None:
    file = tmp_path / "cluster.pem"
    file.write_bytes(new_cluster().encode()[:cut])
    with pytest.raises(SettingsInvalid, match=r"not a complete|copied completely"):
        read_cluster_file(file)


def test_native_protocol_requires_tls_1_3(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    for context in (security.contexts.native, security.contexts.outbound):
        assert context.minimum_version == ssl.TLSVersion.TLSv1_3


def test_http_port_accepts_tls_1_2_only_with_strong_ciphers(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    for version, ciphers, is_accepted in (
        (ssl.TLSVersion.TLSv1_2, "DEFAULT", True),
        (ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-CHACHA20-POLY1305", True),
        (ssl.TLSVersion.TLSv1_2, "ECDHE-ECDSA-AES256-SHA384", False),
        (ssl.TLSVersion.TLSv1_1, "DEFAULT@SECLEVEL=0", False),
    ):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with warnings.catch_warnings(action="ignore"):  # Python warns that TLS 1.1 is deprecated.
            context.minimum_version = context.maximum_version = version
        context.set_ciphers(ciphers)
        client, node = TlsStream(context), TlsStream(security.contexts.http, accepted=True)
        client_hello = client.start()
        with nullcontext() if is_accepted else pytest.raises(TlsFailed):
            node.receive(client_hello)
            client.receive(node.take_output())
            node.receive(client.take_output())
            client.receive(node.encrypt(b""))
        assert client.is_open == node.is_open == is_accepted


def test_connection_url_without_ca_fails_with_hint_about_truncation(tmp_path: Path) -> None:
    """Without ``?ca=``, the client trusts only the system's CAs, which do not include the
    cluster's.
    """
    trust = read_connection_config("kvorum://localhost:1").trust()
    assert trust is not None
    client = trust.connect(Address("localhost", 1))
    node = TlsStream(security_of(tmp_path, "a", new_cluster()).contexts.native, accepted=True)
    node.receive(client.start())
    with pytest.raises(TlsFailed, match=r"\?ca=.*; check that it was copied completely"):
        client.receive(node.take_output())


def test_orderly_tls_shutdown_by_both_sides_causes_no_error(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    client, node = (
        TlsStream(security.contexts.outbound),
        TlsStream(security.contexts.http, accepted=True),
    )
    node.receive(client.start())
    client.receive(node.take_output())
    node.receive(client.take_output())
    close_notify = node.end()
    assert client.receive(close_notify) == b""
    assert client.ended
    assert node.receive(client.end()) == b""
    assert node.ended


def test_node_certificate_works_without_the_ca_key_during_ca_rotation(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=False)
    for name, cluster in (("a", old), ("b", both)):
        (tmp_path / f"{name}.pem").write_bytes(node_file(cluster, name, [], 30))
        (tmp_path / f"{name}.pem").chmod(0o600)
    a, b = (
        Security(SecureOptions(tmp_path / f"{name}.pem"), name, [], plain_too=False)
        for name in "ab"
    )
    assert handshake(a, b) == ("b", "a")
    assert handshake(b, security_of(tmp_path, "c", old)) == ("c", "b")
    assert 27 < (b.ends - time.time()) / 86_400 < 30
    assert (
        read_connection_config("a:1", str(tmp_path / "a.pem")).key
        == read_connection_config("a:1", str(tmp_path / "c.pem")).key
    )
    with pytest.raises(SettingsInvalid, match="belongs to a single node"):
        read_cluster_file(tmp_path / "a.pem")
    with pytest.raises(SettingsInvalid, match=r"kvorum://node/b, .* subject alternative names"):
        Security(SecureOptions(tmp_path / "a.pem"), "b", [], plain_too=False)


def test_certificates_from_external_ca_are_accepted_and_validated(tmp_path: Path) -> None:
    """The files are as cert-manager writes them. Such a CA may also sign unrelated certificates."""
    company = new_cluster()
    file = tmp_path / "cluster.pem"
    file.write_bytes(foreign_file(blocks_in(company.encode().decode())))
    file.chmod(0o600)

    def options(name: str) -> SecureOptions:
        issued = issue(company, name, [])
        certificate, key = tmp_path / f"{name}.crt", tmp_path / f"{name}.key"
        certificate.write_bytes(issued.certificate)
        key.write_bytes(issued.key)
        return SecureOptions(file, certificate, key)

    a, b = (Security(options(name), name, [], plain_too=False) for name in "ab")
    assert handshake(a, b) == ("b", "a")
    with pytest.raises(SettingsInvalid, match="request them from that CA"):
        read_cluster_file(file)
    for wrong, message in [
        (SecureOptions(file), "--secure .*CA certificate without .*private key"),
        (options("b")._replace(key=tmp_path / "a.key"), "does not match the certificate"),
        (options("b")._replace(key=file), "missing or damaged"),
        (options("b"), "is not for node a"),
    ]:
        with pytest.raises(SettingsInvalid, match=message):
            Security(wrong, "a", [], plain_too=False)


def test_cluster_file_replaced_during_renewal_is_loaded_at_next_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the old file's user keys would stay in effect until the file changed again."""
    security = security_of(tmp_path, "a", new_cluster())
    new = new_cluster()
    renewed_keys: list[tuple[bytes, ...]] = []
    driver = SimpleNamespace(
        begin=lambda: None,
        accepted=SimpleNamespace(review_key_proofs=lambda: None),
        node=SimpleNamespace(handshakes=SimpleNamespace()),
        env=SimpleNamespace(report=lambda event, **detail: None),
        loop=SimpleNamespace(call_later=lambda seconds, job: None),
    )
    access = SimpleNamespace(renew=lambda keys, ca: renewed_keys.append(keys))
    monkeypatch.setattr(security, "driver", driver, raising=False)
    monkeypatch.setattr(security, "access", access, raising=False)
    monkeypatch.setattr(security, "_renewed_at", 0.0)
    read_signatures = Security._signatures

    def look_and_replace(security: Security) -> list[tuple[int, int, int] | None]:
        seen = read_signatures(security)
        monkeypatch.setattr(Security, "_signatures", read_signatures)
        security.file.write_bytes(new.encode())
        return seen

    monkeypatch.setattr(Security, "_signatures", look_and_replace)
    security._check_certificate()
    security._check_certificate()
    assert renewed_keys == [new.users_keys]


@pytest.mark.parametrize(
    ("mode", "is_refused"),
    [(0o600, False), (0o440, False), (0o644, True), (0o604, True), (0o602, True)],
)
def test_node_refuses_a_cluster_file_that_is_open_to_all_users(
    tmp_path: Path, mode: int, is_refused: bool
) -> None:
    file = tmp_path / "cluster.pem"
    file.write_bytes(new_cluster().encode())
    file.chmod(mode)
    if is_refused:
        with pytest.raises(SettingsInvalid, match=f"chmod o-rwx {file}"):
            Security(SecureOptions(file), "a", [], plain_too=False)
    else:
        assert Security(SecureOptions(file), "a", [], plain_too=False).problem == ""


def test_running_node_reports_a_new_cluster_file_that_would_prevent_its_restart(
    tmp_path: Path,
) -> None:
    file, old = tmp_path / "cluster.pem", new_cluster()
    replace_file(file, old.encode())
    security = Security(SecureOptions(file), "a", [], plain_too=False)
    security.driver, security.access = Mock(), Mock()
    replace_file(file, rotated(old, new_keys=True).encode())
    file.chmod(0o644)
    security._check_certificate()
    assert "chmod" in security.driver.node.handshakes.certificate_problem
    assert len(security.trust.secrets) == 2  # The rotation is not delayed.
    file.chmod(0o600)
    security._check_certificate()
    assert security.driver.node.handshakes.certificate_problem == ""
