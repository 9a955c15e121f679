"""Follows the runbooks of ``docs/operate/security.md``.

``test_tls_migration.py`` checks what running clients experience during these procedures.
"""

import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID

import kvorum
from tests.support.processes.runbooks import (
    EU,
    TIMEOUT_SECONDS,
    WAIT_UNTIL_HEALTHY,
    Site,
    steps_in,
    three_nodes,
)
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SECURITY = "security.md"
TURN_ON = "Turn on TLS in a running cluster"
TURN_OFF = "Turn off TLS"
ADD_USER = "kvorum user add shop --write default --monitor"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A site on which today's release is installed."""
    with Site(tmp_path) as machines:
        machines.install("0.4.0")
        yield machines


def newest_url(site: Site) -> str:
    """Return the last connection URL that a command has printed."""
    return str(re.findall(r"^kvorum://\S+", "\n".join(site.outputs), re.MULTILINE)[-1])


def read(nodes: str) -> bytes | None:
    """Read the key alice as an application that has only these addresses or this URL."""
    with kvorum.connect(nodes, secure="", timeout_seconds=60) as client:
        return client.table("default").get("alice").value


def is_refused(nodes: str) -> bool:
    try:
        read(nodes)
    except kvorum.NotAllowed:
        return True
    return False


def rolling_restart(site: Site, heading: str, step: int) -> Callable[[], None]:
    """Return an action that restarts each node with the options that a step names."""
    (options,) = re.findall(r"`(--.*?)`", steps_in(SECURITY, heading)[step])

    def restart() -> None:
        for machine, name in enumerate("abc"):
            site.configure(name, f"{options} --admin 127.0.0.1:{site.spare_port + machine}")
            # Step 1 would repeat the check with which the previous restart has ended.
            site.follow("cluster.md", "Restart a node", machines=[machine], skipping=[1])

    return restart


def wait_until_all_connections_use_tls(site: Site) -> None:
    site.run("kvorum secure ca > ca.pem")
    user = newest_url(site).removeprefix("kvorum://").partition("@")[0]
    urls = " ".join(f"https://127.0.0.1:{site.spare_port + offset}/metrics" for offset in range(3))
    command = f"curl --fail --noproxy '*' --cacert ca.pem --user {user} {urls}"
    wait_until(
        lambda: site.run(command).splitlines().count("kvorum_plain_connections 0.0") == 3,
        "plaintext connections remain",
        TIMEOUT_SECONDS,
    )


def reload_cluster_file(site: Site) -> None:
    def renewals(name: str) -> int:
        return site.log(name).read_text().count("certificate_renewed")

    before = {name: renewals(name) for name in "abc"}
    site.copy_cluster_file()
    wait_until(
        lambda: all(renewals(name) > before[name] for name in "abc"),
        "the nodes do not load the file",
        TIMEOUT_SECONDS,
    )


def test_tls_is_turned_on_then_key_and_ca_are_replaced_then_tls_is_turned_off(site: Site) -> None:
    site.run("unset KVORUM_SECURE")
    site.write_topology(three_nodes("abc", 0))
    for name in "abc":
        site.configure(name, "--allow-insecure-network")
    site.start(*"abc")
    site.run(WAIT_UNTIL_HEALTHY)
    with site.connect(EU) as client:
        client.table("default").put("alice", b"book")
    addresses = site.run("echo $KVORUM_NODES").strip()

    site.follow(
        SECURITY,
        TURN_ON,
        by_hand={
            1: site.copy_cluster_file,
            2: rolling_restart(site, TURN_ON, 2),
            3: lambda: site.run(ADD_USER),
            4: lambda: wait_until_all_connections_use_tls(site),
            5: rolling_restart(site, TURN_ON, 5),
        },
    )
    first_url = newest_url(site)
    assert read(first_url) == b"book"
    assert is_refused(addresses)

    site.follow(SECURITY, "Replace a user's key", by_hand={2: lambda: read(first_url)})
    second_url = newest_url(site)
    wait_until(lambda: is_refused(first_url), "the old key remains valid", TIMEOUT_SECONDS)
    assert read(second_url) == b"book"

    site.follow(
        SECURITY,
        "Rotate or lose the file",
        by_hand={
            2: lambda: reload_cluster_file(site),
            3: lambda: read(second_url),  # The old CA is valid until the last step.
            5: lambda: reload_cluster_file(site),
        },
    )
    assert read(newest_url(site)) == b"book"
    assert is_refused(second_url)

    restarts = {step: rolling_restart(site, TURN_OFF, step) for step in (1, 3)}
    site.follow(SECURITY, TURN_OFF, by_hand=restarts)
    assert read(addresses) == b"book"
    assert is_refused(newest_url(site))


def test_cluster_runs_with_certificates_from_an_external_ca(site: Site) -> None:
    ca_key = ec.generate_private_key(ec.SECP256R1())

    def sign(name: str, key: ec.EllipticCurvePrivateKey, *extensions: x509.ExtensionType) -> bytes:
        builder = x509.CertificateBuilder(
            issuer_name=x509.Name.from_rfc4514_string("CN=company"),
            subject_name=x509.Name.from_rfc4514_string(f"CN={name}"),
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
        )
        builder = builder.not_valid_before(datetime.now(UTC) - timedelta(days=1))
        builder = builder.not_valid_after(datetime.now(UTC) + timedelta(days=90))
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(ca_key, SHA256()).public_bytes(Encoding.PEM)

    def issue_certificates() -> None:
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        for name in "abc":
            key = ec.generate_private_key(ec.SECP256R1())
            uri = x509.UniformResourceIdentifier(f"kvorum://node/{name}")
            site.cluster_file.with_name(f"{name}.crt").write_bytes(
                sign(name, key, x509.SubjectAlternativeName([uri]), x509.ExtendedKeyUsage(usages))
            )
            site.cluster_file.with_name(f"{name}.key").write_bytes(
                key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
            )

    ca = sign("company", ca_key, x509.BasicConstraints(ca=True, path_length=None))
    (site.folder / "ca.crt").write_bytes(ca)
    site.write_topology(three_nodes("abc", 0))

    site.follow(
        SECURITY, "Use your own CA", by_hand={1: site.copy_cluster_file, 2: issue_certificates}
    )
    site.run(ADD_USER)
    with site.connect(EU) as client:
        client.table("default").put("alice", b"book")
    wait_until(lambda: not is_refused(newest_url(site)), "the user is unknown", TIMEOUT_SECONDS)
    assert read(newest_url(site)) == b"book"
