"""Tests for node certificates before, during and after a rotation of the cluster's CA."""

import ssl
import time
import warnings
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvorum.client.net.addresses import Address
from kvorum.client.net.credentials import blocks_in, lasting_ca, read_connection_config
from kvorum.client.net.tls import TlsFailed, TlsStream
from kvorum.errors import SettingsInvalid
from kvorum.server.process import SecureOptions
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


def security_of(folder: Path, name: str, cluster: ClusterFile) -> Security:
    """Write a cluster file, and return the TLS configuration that node ``name`` builds from it."""
    file = folder / f"{name}.pem"
    file.touch(0o600)
    file.write_bytes(cluster.encode())
    assert read_cluster_file(file).encode() == cluster.encode()
    return Security(SecureOptions(file), name, ["10.0.0.1"], plain_too=False)


def meet(caller: Security, accepted: Security) -> tuple[str, str]:
    """Run a TLS handshake between two nodes, and return the peer name that each side sees."""
    one = TlsStream(caller.outbound_context)
    other = TlsStream(accepted.native_context, accepted=True)
    to_other = one.start()
    while to_other:
        other.receive(to_other)
        one.receive(other.take_output())
        to_other = one.take_output()
    assert other.receive(one.encrypt(b"hello")) == b"hello"
    return one.node, other.node


def test_a_ca_is_changed_at_one_node_after_the_other(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=False)
    a, b = security_of(tmp_path, "a", old), security_of(tmp_path, "b", both)
    c = security_of(tmp_path, "c", finished(both))
    for one, other in [(a, b), (b, a), (b, c), (c, b)]:
        assert meet(one, other) == (other.member, one.member)
    with pytest.raises(TlsFailed, match="another cluster's CA"):
        meet(c, a)


def test_old_logins_hold_until_the_end(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=True)
    (tmp_path / "both.pem").write_bytes(both.encode())
    assert both.users_keys[1:] == old.users_keys
    assert finished(both).users_keys == both.users_keys[:1]
    (tmp_path / "old.pem").write_bytes(old.encode())
    logins = [
        read_connection_config("a:1", str(tmp_path / f"{name}.pem")) for name in ("old", "both")
    ]
    assert logins[0].key == logins[1].key
    assert logins[1].ca.endswith(logins[0].ca)
    # New connection URLs trust only the new CA, so they are safe even if the old CA was stolen.
    for text in (both.encode(), node_file(both, "b", [], 30)):
        assert b"".join(lasting_ca(text.decode())) + logins[0].ca == logins[1].ca
    # A client that trusts only the old CA still connects, through the cross-signed certificate.
    trust = logins[0].trust()
    assert trust is not None
    node = TlsStream(security_of(tmp_path, "b", both).http_context, accepted=True)
    client = trust.connect(logins[0].addresses[0])
    node.receive(client.start())
    client.receive(node.take_output())
    assert client.is_open
    assert client.node == "b"


@pytest.mark.parametrize("cut", [0, 100, 600, 800])
def test_half_a_file_is_refused(tmp_path: Path, cut: int) -> None:
    file = tmp_path / "cluster.pem"
    file.write_bytes(new_cluster().encode()[:cut])
    with pytest.raises(
        SettingsInvalid, match=r"is not a complete|check that it was copied completely"
    ):
        read_cluster_file(file)


def test_only_todays_tls_is_spoken(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    for context in (security.native_context, security.outbound_context):
        assert context.minimum_version == ssl.TLSVersion.TLSv1_3


def test_proxies_may_speak_tls_1_2_with_its_good_ciphers(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    for version, ciphers, is_taken in (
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
        client, node = TlsStream(context), TlsStream(security.http_context, accepted=True)
        said = client.start()
        with nullcontext() if is_taken else pytest.raises(TlsFailed):
            node.receive(said)
            client.receive(node.take_output())
            node.receive(client.take_output())
            client.receive(node.encrypt(b""))
        assert client.is_open == node.is_open == is_taken


def test_a_login_without_its_end_leads_to_a_question(tmp_path: Path) -> None:
    """Without ``?ca=``, the client trusts only the system's CAs, which do not include the
    cluster's.
    """
    trust = read_connection_config("kvorum://localhost:1").trust()
    assert trust is not None
    client = trust.connect(Address("localhost", 1))
    node = TlsStream(security_of(tmp_path, "a", new_cluster()).native_context, accepted=True)
    node.receive(client.start())
    with pytest.raises(TlsFailed, match=r"\?ca=\.\.\.; check that it was copied completely"):
        client.receive(node.take_output())


def test_an_end_that_both_sides_tell_each_other_is_none_that_failed(tmp_path: Path) -> None:
    security = security_of(tmp_path, "a", new_cluster())
    client, node = (
        TlsStream(security.outbound_context),
        TlsStream(security.http_context, accepted=True),
    )
    node.receive(client.start())
    client.receive(node.take_output())
    node.receive(client.take_output())
    said = node.end()
    assert client.receive(said) == b""
    assert client.ended
    assert node.receive(client.end()) == b""
    assert node.ended


def test_a_node_can_do_without_the_cas_key_also_while_the_ca_is_changed(tmp_path: Path) -> None:
    old = new_cluster()
    both = rotated(old, new_keys=False)
    for name, cluster in (("a", old), ("b", both)):
        (tmp_path / f"{name}.pem").write_bytes(node_file(cluster, name, [], 30))
        (tmp_path / f"{name}.pem").chmod(0o600)
    a, b = (
        Security(SecureOptions(tmp_path / f"{name}.pem"), name, [], plain_too=False)
        for name in "ab"
    )
    assert meet(a, b) == ("b", "a")
    assert meet(b, security_of(tmp_path, "c", old)) == ("c", "b")
    assert 27 < (b.ends - time.time()) / 86_400 < 30
    assert (
        read_connection_config("a:1", str(tmp_path / "a.pem")).key
        == read_connection_config("a:1", str(tmp_path / "c.pem")).key
    )
    with pytest.raises(SettingsInvalid, match="belongs to a single node"):
        read_cluster_file(tmp_path / "a.pem")
    with pytest.raises(
        SettingsInvalid, match="kvorum://node/b among its subject alternative names"
    ):
        Security(SecureOptions(tmp_path / "a.pem"), "b", [], plain_too=False)


def test_certificates_come_from_another_ca(tmp_path: Path) -> None:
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
    assert meet(a, b) == ("b", "a")
    with pytest.raises(SettingsInvalid, match="request them from that CA"):
        read_cluster_file(file)
    for wrong, told in [
        (SecureOptions(file), "has a CA without its key; give"),
        (options("b")._replace(key=tmp_path / "a.key"), "does not match the certificate"),
        (options("b")._replace(key=file), "certificate or its key is missing or damaged"),
        (options("b"), "is not for node a"),
    ]:
        with pytest.raises(SettingsInvalid, match=told):
            Security(wrong, "a", [], plain_too=False)


def test_a_file_that_comes_while_a_certificate_is_renewed_counts_at_the_next_look(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the old file's user keys would stay in effect until the file changed again."""
    security = security_of(tmp_path, "a", new_cluster())
    new = new_cluster()
    told: list[tuple[bytes, ...]] = []
    turns = SimpleNamespace(
        begin=lambda: None,
        env=SimpleNamespace(report=lambda event, **detail: None),
        loop=SimpleNamespace(call_later=lambda seconds, job: None),
    )
    access = SimpleNamespace(renew=lambda keys, ca: told.append(keys))
    monkeypatch.setattr(security, "turns", turns, raising=False)
    monkeypatch.setattr(security, "access", access, raising=False)
    monkeypatch.setattr(security, "_renewed_at", 0.0)
    look = Security._signatures

    def look_and_replace(security: Security) -> list[tuple[int, int, int] | None]:
        seen = look(security)
        monkeypatch.setattr(Security, "_signatures", look)
        security.file.write_bytes(new.encode())
        return seen

    monkeypatch.setattr(Security, "_signatures", look_and_replace)
    security._check_certificate()
    security._check_certificate()
    assert told == [new.users_keys]
