"""The ``kvorum secure`` commands, which create and rotate a cluster's TLS certificates and keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final

from kvorum.cli.framework.common_options import secure_file, utf8
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import write_new, write_whole
from kvorum.client.net.addresses import parse_address, parse_addresses
from kvorum.client.net.credentials import login_url, pem_of, read_ca, read_users_key
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.model.cluster.host_checks import is_wildcard, refusal
from kvorum.model.cluster.topology import MEMBER_NAME
from kvorum.model.users import Register, key_of, register_problem

CLUSTER_FILE: Final = "cluster.pem"
# Apple platforms accept at most 825 days, and certificates are backdated by two days to allow for
# clock skew.
NODE_DAYS: Final = 823
NODE_DAYS_MAX: Final = 30_000  # Roughly the lifetime of the CA certificate.
ClusterFile = Annotated[str, "FILE", "The cluster's file."]
ADVICE: Final = "who has this file owns the cluster. Copy it to every node, and keep one copy safe."


def init(
    file: Annotated[str, "FILE", "The file to make."] = CLUSTER_FILE,
    ca: Annotated[
        str | None,
        "--ca FILE",
        "Trust this CA, which makes the nodes' certificates (kvorum serve --certificate).",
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
    name: Annotated[str, "NAME", "The node."],
    file: ClusterFile = CLUSTER_FILE,
    host: Annotated[
        list[str] | None, "--host HOST", "Its names and addresses for HTTPS; repeatable."
    ] = None,
    days: Annotated[
        int, "--days N", "How long its certificate holds.", {"min": 1, "max": NODE_DAYS_MAX}
    ] = NODE_DAYS,
) -> None:
    """Create NAME.pem, a replacement for the cluster file that lacks the CA's private key.

    The node cannot issue certificates with this file. The file is still secret, because it contains
    the master key with which the node verifies the credentials of all users. Replace the file
    before its certificate expires. The node's log and the metric kvorum_certificate_ends_seconds
    show the expiry time.
    """
    with _naming_the_extra():
        from kvorum.server.tls.certificates import node_file, read_cluster_file

    if MEMBER_NAME.fullmatch(name) is None:
        raise SettingsInvalid(f"{name!r} is not the name of a node, as a topology has it")
    hosts = [_host_of(text) for text in host or ()]
    encoded = node_file(read_cluster_file(Path(file)), name, hosts, days)
    write_whole(Path(f"{name}.pem"), encoded)
    out.json({"file": f"{name}.pem", "node": name, "days": days})
    out.line(f"{name}.pem: for node {name} alone, for {days} day{'' if days == 1 else 's'}")
    if not hosts:
        out.note(
            "HTTPS clients on other machines will refuse it: they compare the name or address that "
            "they ask for. To put these in: --host db1.example --host 10.0.0.1"
        )


def _host_of(text: str) -> str:
    """Return the host in the form that a certificate needs, without a port or brackets."""
    try:
        host = text if text.count(":") > 1 and "[" not in text else parse_address(text).host
        if is_wildcard(host):
            raise BadRequest(f"{host} stands for all addresses; give each that clients use")
        host.encode("idna")
    except (BadRequest, UnicodeError) as error:
        raise SettingsInvalid(f"--host: {error}") from None
    return host


@contextmanager
def _naming_the_extra() -> Iterator[None]:
    """Turn a missing certificate library into an error that says how to install it."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise SettingsInvalid(f"this needs a package more: pip install {error.name}") from None


def make_file(file: str, ca: str | None = None) -> None:
    """Create a cluster file, either with a new CA or with the external CA in the file ``ca``.

    Raises ``SettingsInvalid`` if the file already exists.
    """
    with _naming_the_extra():
        from kvorum.server.tls.certificates import foreign_file, new_cluster
    encoded = new_cluster().encode() if ca is None else foreign_file(read_ca(ca))
    exists = f"{file} exists, and may be a running cluster's: give another name, or move it away"
    write_new(file, encoded, exists, 0o600)


def rotate(
    file: ClusterFile = CLUSTER_FILE,
    keys: Annotated[bool, "--keys", "Renew the keys of all users too, as after a theft."] = False,
    finish: Annotated[
        bool, "--finish", "Remove the old CA and keys, once all have the new ones."
    ] = False,
) -> None:
    """Replace the CA in the cluster file, without downtime.

    First run the command without --finish, and copy the file to all nodes in any order. The nodes
    load it within seconds, and then accept both the old and the new CA. When all clients have the
    new CA, run the command with --finish, and copy the file to all nodes again.
    """
    with _naming_the_extra():
        from kvorum.server.tls.certificates import finished, read_cluster_file, rotated

    path = Path(file)
    held = read_cluster_file(path)
    if finish != (held.old_ca is not None):
        raise SettingsInvalid(
            f"{file} has nothing old to end: rotate it without --finish first"
            if finish
            else f"{file} is being rotated: copy it to all nodes and clients, then --finish"
        )
    made = finished(held) if finish else rotated(held, new_keys=keys)
    write_whole(path, made.encode())
    if finish:
        text = (
            "the old CA is gone. Copy it to all nodes now: logins and ca.pem files made before the "
            "rotation end with it"
        )
    else:
        text = (
            "has a new CA beside the old one. Copy it to all nodes now. Then give new logins and "
            "ca.pem files to all clients"
        )
        if keys:
            text += ", with kvorum user key NAME --new"
        text += f", and end the old ones: kvorum secure rotate {file} --finish"
    out.json({"file": file, "finished": finish})
    out.line(f"{file}: {text}")


def local_file(data: Path, wanted: bool) -> str:
    """Return the cluster file of a local cluster, or an empty string if it does not use TLS.

    If ``wanted`` is true, a missing file is created. Once the file exists, the cluster always uses
    TLS.
    """
    file = data / CLUSTER_FILE
    if wanted and not file.exists():
        make_file(str(file))
    return str(file) if file.exists() else ""


def ca(
    file: Annotated[str | None, "FILE", "The cluster's file; else that of KVORUM_SECURE."] = None,
    address: Annotated[
        str | None,
        "--address HOST:PORT,...",
        "Print a kvorum:// address of these nodes instead, for KVORUM_NODES.",
        {"check": utf8},
    ] = None,
) -> None:
    """Print the CA certificate with which clients verify the cluster. It is not secret.

    Save the output as a file to use it with curl --cacert, in a browser, or as KVORUM_SECURE of a
    client.
    """
    found = read_ca(file or secure_file() or CLUSTER_FILE)
    if address is None:
        text = "".join(map(pem_of, found))
    else:
        text = login_url(_checked(address), b"".join(found))
    out.json({"ca": text})
    out.line(text.rstrip())


def key(
    name: Annotated[str, "NAME", "The user."],
    file: ClusterFile = CLUSTER_FILE,
    address: Annotated[
        str | None,
        "--address HOST:PORT,...",
        "Print a whole login for these nodes, for KVORUM_NODES.",
        {"check": utf8},
    ] = None,
) -> None:
    """Print the first key of a user who has not been added yet.

    Use this to configure applications before the cluster runs. The key becomes valid when 'kvorum
    user add' creates the user.
    """
    if problem := register_problem(Register(name)):
        raise SettingsInvalid(problem)
    user = f"{name}.1"
    secret = key_of(read_users_key(file), name, 1)
    login = f"{user}:{secret}"
    if address is not None:
        login = login_url(_checked(address), b"".join(read_ca(file)), user, secret)
    out.json({"user": name, "login": login})
    out.line(login)


def _checked(address: str) -> str:
    """Check that other machines can connect to the addresses, and return them normalized."""
    try:
        nodes = parse_addresses(address)
        for each in nodes:
            if text := refusal(each.host, [other.host for other in nodes]):
                raise BadRequest(text)
        return ",".join(map(str, nodes))
    except BadRequest as error:
        raise SettingsInvalid(f"--address: {error}") from None
