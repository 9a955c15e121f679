"""The ``kvorum secure`` commands, which create and rotate a cluster's TLS certificates and keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final

from kvorum.base.quantities import counted
from kvorum.base.terminal_text import Multiline
from kvorum.base.variables import SECURE_VARIABLE, variable
from kvorum.cli.framework.common_options import utf8
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import write_new
from kvorum.client.net.addresses import parse_address, parse_addresses
from kvorum.client.net.credentials import format_connection_url, pem_of, read_ca
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.model.cluster.host_checks import advertised_host_error, is_wildcard
from kvorum.model.cluster.topology import MEMBER_NAME
from kvorum.server.disk.atomic_write import write_atomically

CLUSTER_FILE: Final = "cluster.pem"
BALANCER_FILE: Final = "balancer.pem"
# The lifetime of a node's certificate, in days. Apple platforms accept at most 825 days. Two of
# those days are used to backdate the certificate, in case of clock skew.
NODE_DAYS: Final = 823
# The longest allowed lifetime of a node's certificate, in days. It is roughly the lifetime of the
# CA certificate.
NODE_DAYS_MAX: Final = 30_000
ClusterFile = Annotated[
    str,
    "FILE",
    (
        "The cluster file (the TLS certificate authority and secrets), created by `kvorum secure "
        "init`."
    ),
]
Days = Annotated[
    int,
    "--days N",
    "The number of days for which the certificate is valid.",
    {"min": 1, "max": NODE_DAYS_MAX},
]
ADVICE: Final = (
    "anyone who has this file has full control of the cluster. Copy it to every node, and "
    "keep a backup in a safe place."
)


def init(
    file: Annotated[str, "FILE", "The cluster file to create."] = CLUSTER_FILE,
    ca: Annotated[
        str | None,
        "--ca FILE",
        "Trust the external certificate authority (CA) in FILE instead of creating one. Each "
        "node then needs a certificate from that CA (see `kvorum serve --certificate`).",
    ] = None,
) -> None:
    """Create the cluster file, which contains the CA and the keys that TLS needs.

    Pass the file to every node with 'kvorum serve --secure FILE'. The command never overwrites an
    existing file, because nodes with different cluster files reject each other.
    """
    make_file(file, ca)
    out.json({"file": file})
    out.line(f"{file}: {ADVICE}")


def node(
    name: Annotated[str, "NAME", "The name of the node or machine."],
    file: ClusterFile = CLUSTER_FILE,
    host: Annotated[
        list[str] | None,
        "--host HOST",
        ("A host name or IP address that HTTPS clients use to reach the node. Can be repeated."),
    ] = None,
    days: Days = NODE_DAYS,
) -> None:
    """Create NAME.pem, a replacement for the cluster file that lacks the CA's private key.

    The node cannot issue certificates with this file. The file is still secret, because it contains
    the master key with which the node verifies the credentials of all users. Replace the file
    before its certificate expires. The node's log and the metric kvorum_certificate_ends_seconds
    show the expiry time.

    The file for a machine is valid for all of its nodes, which are NAME-1, NAME-2 and so on.
    """
    with _explain_missing_package():
        from kvorum.server.tls.certificates import node_file, read_cluster_file

    if MEMBER_NAME.fullmatch(name) is None:
        raise SettingsInvalid(f"{name!r} is not a valid node name")
    hosts = [_host_of(text) for text in host or ()]
    encoded = node_file(read_cluster_file(Path(file)), name, hosts, days)
    _write_issued(Path(f"{name}.pem"), encoded, file)
    out.json({"file": f"{name}.pem", "node": name, "days": days})
    out.line(f"{name}.pem: created for node {name}, valid for {counted(days, 'day')}")
    if not hosts:
        out.note(
            "HTTPS clients on other machines will reject this certificate, because it does not "
            "list the node's host name or address. To include them, add for example --host "
            "db1.example --host 10.0.0.1"
        )


def balancer(
    file: ClusterFile = CLUSTER_FILE,
    host: Annotated[
        list[str] | None,
        "--host HOST",
        "A host name or IP address that clients use to reach the load balancer. At least one is "
        "required. Can be repeated.",
    ] = None,
    days: Days = NODE_DAYS,
) -> None:
    """Create balancer.pem, a certificate and its key for a load balancer that terminates TLS.

    Clients verify it with the same CA certificate as the nodes. Unlike a node's file, it gives no
    access to the cluster. Run the command again before the certificate expires, and during a
    rotation of the CA.
    """
    with _explain_missing_package():
        from kvorum.server.tls.certificates import balancer_file, read_cluster_file

    hosts = [_host_of(text) for text in host or ()]
    if not hosts:
        raise SettingsInvalid(
            "the certificate needs the name or address that clients connect to. Add for example "
            "--host db.example --host 10.0.0.100"
        )
    encoded = balancer_file(read_cluster_file(Path(file)), hosts, days)
    _write_issued(Path(BALANCER_FILE), encoded, file)
    out.json({"file": BALANCER_FILE, "hosts": hosts, "days": days})
    out.line(f"{BALANCER_FILE}: created for {', '.join(hosts)}, valid for {counted(days, 'day')}")


def _write_issued(target: Path, encoded: bytes, cluster_file: str) -> None:
    if target.exists() and target.samefile(cluster_file):
        raise SettingsInvalid(
            f"{target} is the cluster file, and replacing it would lose the CA's key. Run the "
            "command in another directory"
        )
    write_atomically(target, encoded)


def _host_of(text: str) -> str:
    """Return the host in the form that a certificate needs, without a port or brackets."""
    try:
        host = text if text.count(":") > 1 and "[" not in text else parse_address(text).host
        if is_wildcard(host):
            raise BadRequest(
                f"{host} is a wildcard address; list each address that clients use instead"
            )
        host.encode("idna")
    except (BadRequest, UnicodeError) as error:
        raise SettingsInvalid(f"--host: {error}") from None
    return host


@contextmanager
def _explain_missing_package() -> Iterator[None]:
    """Turn a missing certificate library into an error that says how to install it."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise SettingsInvalid(
            f"this command needs the package {error.name}. Install kvorum with its extra "
            f"[secure], or run: pip install {error.name}"
        ) from None


def make_file(file: str, ca: str | None = None) -> None:
    """Create a cluster file, either with a new CA or with the external CA in the file ``ca``.

    Raises ``SettingsInvalid`` if the file already exists.
    """
    with _explain_missing_package():
        from kvorum.server.tls.certificates import foreign_file, new_cluster
    encoded = new_cluster().encode() if ca is None else foreign_file(read_ca(ca))
    exists = (
        f"{file} already exists, and a running cluster may be using it. Choose another name, "
        "or move the file away"
    )
    write_new(file, encoded, exists)


def rotate(
    file: ClusterFile = CLUSTER_FILE,
    keys: Annotated[
        bool,
        "--keys",
        "Also replace the access keys of all users. This is necessary if the file was stolen, and "
        "lets the nodes report the clients that are not ready.",
    ] = False,
    finish: Annotated[
        bool,
        "--finish",
        (
            "Finish the rotation: remove the old certificate authority (CA) and the old access "
            "keys. Do this after all nodes and clients have the new ones."
        ),
    ] = False,
) -> None:
    """Replace the CA in the cluster file, without downtime.

    First run the command without --finish, and copy the file to all nodes in any order. The nodes
    load it within seconds, and then accept both the old and the new CA. When all clients have the
    new CA, run the command with --finish, and copy the file to all nodes again. With an external
    CA, --keys replaces only the secret.
    """
    with _explain_missing_package():
        from kvorum.server.tls import certificates

    path = Path(file)
    foreign = certificates.read_foreign_file(path)
    if foreign is None:
        current = certificates.read_cluster_file(path)
        is_rotating = current.old_ca is not None
        updated = (
            certificates.finished(current)
            if finish
            else certificates.rotated(current, new_keys=keys)
        ).encode()
    elif keys or finish:
        is_rotating = len(foreign.secrets) > 1
        updated = certificates.encode_foreign_file(
            certificates.with_rotated_secret(foreign, finish=finish)
        )
    else:
        raise SettingsInvalid(
            f"{file} has an external CA, which kvorum cannot replace. To replace the cluster's "
            "secret and the access keys of all users, add --keys"
        )
    if finish != is_rotating:
        raise SettingsInvalid(
            f"no rotation of {file} is in progress; start one by running this command without "
            "--finish"
            if finish
            else (
                f"a rotation of {file} is already in progress. Copy the file to all nodes, "
                "give all clients new URLs, and then run this command with --finish"
            )
        )
    write_atomically(path, updated)
    if finish and foreign is not None:
        text = (
            "removed the old secret. Copy this file to all nodes now. They then refuse old access "
            "keys, and nodes with the old file"
        )
    elif finish:
        text = (
            "removed the old CA. Copy this file to all nodes now. Connection URLs and ca.pem "
            "files from before the rotation then stop working"
        )
    else:
        text = (
            "added a new CA beside the old one. Copy this file to all nodes now. Then give all "
            "clients new connection URLs and ca.pem files"
            if foreign is None
            else "added a new secret beside the old one. Copy this file to all nodes now. Then "
            "give all clients new keys"
        )
        if keys:
            text += " (kvorum user key NAME --new prints a URL)"
        text += f", and finish the rotation with: kvorum secure rotate {file} --finish"
    out.json({"file": file, "finished": finish})
    out.line(f"{file}: {text}")
    if not finish:
        out.note(
            "Programs that log in with this file, such as the backup service, need the new file "
            "and a restart. "
            + (
                "Before you finish, wait until the nodes no longer log old_key"
                if keys
                else "Without --keys, the nodes cannot tell which clients still need the old CA"
            )
        )


def local_file(data: Path, wanted: bool) -> str:
    """Return the path of a local cluster's file of TLS keys, or "" if it does not use TLS.

    If ``wanted`` is true, a missing file is created. Once the file exists, the cluster always uses
    TLS.
    """
    file = data / CLUSTER_FILE
    if wanted and not file.exists():
        make_file(str(file))
    return str(file) if file.exists() else ""


def ca(
    file: Annotated[
        str | None,
        "FILE",
        (
            "The cluster file. Defaults to the environment variable KVORUM_SECURE, or to "
            "cluster.pem if that is not set."
        ),
    ] = None,
    address: Annotated[
        str | None,
        "--address HOST:PORT,...",
        "Print a connection URL instead of the CA certificate. The URL contains these addresses "
        "and identifies the CA. Clients can use it as the value of KVORUM_NODES.",
        {"check": utf8},
    ] = None,
) -> None:
    """Print the CA certificate with which clients verify the cluster. It is not secret.

    Save the output as a file to use it with curl --cacert, in a browser, or as KVORUM_SECURE of a
    client.
    """
    certificates = read_ca(file or variable(SECURE_VARIABLE) or CLUSTER_FILE)
    if address is None:
        text = "".join(map(pem_of, certificates))
    else:
        text = format_connection_url(_checked_addresses(address), b"".join(certificates))
    out.json({"ca": text})
    out.line(Multiline(text.rstrip()))


def _checked_addresses(address: str) -> str:
    """Check that other machines can connect to the addresses, and return them normalized."""
    try:
        nodes = parse_addresses(address)
        for node in nodes:
            if problem := advertised_host_error(node.host, [other.host for other in nodes]):
                raise problem
        return ",".join(map(str, nodes))
    except BadRequest as error:
        raise SettingsInvalid(f"--address: {error}") from None
