"""The ``kvorum user`` commands, which manage users and permissions in a cluster with TLS."""

from typing import Annotated, NamedTuple

from kvorum.base.variables import SECURE_VARIABLE, variable
from kvorum.cli.framework.common_options import DEFAULT_NODES, Limit, Nodes, Rate, connect_to
from kvorum.cli.framework.output import out, printed_warnings
from kvorum.client.net.credentials import format_connection_url, read_connection_config
from kvorum.client.sync_client import Client
from kvorum.client.user_types import LEVELS, User, UserAction, UserChanged
from kvorum.errors import SettingsInvalid
from kvorum.model.rate_limits import limits_text
from kvorum.model.users import MONITOR

UserName = Annotated[str, "NAME", "The name of the user."]
NO_TLS = (
    "users exist only in a cluster with TLS. Set KVORUM_SECURE to the cluster file, or see "
    "`kvorum secure init` to enable TLS"
)


class Rights(NamedTuple):
    """The options that grant permissions."""

    read: Annotated[
        list[str] | None,
        "--read TABLE",
        "Allow reading this table. A pattern such as 'shop*' covers all tables whose names "
        "begin with 'shop'. Can be repeated.",
    ] = None
    write: Annotated[
        list[str] | None,
        "--write TABLE",
        "Allow reading and writing this table. A pattern such as 'shop*' covers all tables "
        "whose names begin with 'shop'. Can be repeated.",
    ] = None
    admin: Annotated[
        list[str] | None,
        "--admin TABLE",
        "Allow reading, writing, creating, changing and dropping this table. A pattern such as "
        "'shop*' covers all tables whose names begin with 'shop'. The pattern '*' covers all "
        "tables, and also allows managing users and nodes. Can be repeated.",
    ] = None
    monitor: Annotated[
        bool, "--monitor", "Allow viewing the status, the metrics and the admin page."
    ] = False

    def by_table(self) -> dict[str, str]:
        """Return the highest access level that was granted for each table name or prefix."""
        rights = dict.fromkeys(self.read or (), "read")
        rights |= dict.fromkeys(self.write or (), "write")
        rights |= dict.fromkeys(self.admin or (), "admin")
        return rights | ({MONITOR: "read"} if self.monitor else {})


def add(name: UserName, rights: Rights, limit: Limit = None, nodes: Nodes = DEFAULT_NODES) -> None:
    """Add a user, and print its connection URL.

    The URL contains the user's secret key and is shown only once. Applications use it in place of a
    node address.
    """
    _change(nodes, name, "add", rights.by_table(), limit)


def set_rights(
    name: UserName,
    rights: Rights,
    limit: Limit = None,
    none: Annotated[
        list[str] | None,
        "--none TABLE",
        "Revoke the permission that was granted for this table, or for a pattern such as "
        "'shop*'. Use `--none @monitor` to revoke the permission that --monitor grants. Can be "
        "repeated.",
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Change a user's permissions or rate limits. Anything that you do not specify is kept.

    A reduced permission takes effect at once. The exit code is 4 unless most machines of each
    region have stored it, because a failover could undo it. Repeat the command in that case.
    """
    changed = rights.by_table() | dict.fromkeys(none or (), "none")
    _change(nodes, name, "set", changed, limit)


def key(
    name: UserName,
    new: Annotated[
        bool,
        "--new",
        (
            "Add a new access key for the user. The old key remains valid until you revoke "
            "it with --end."
        ),
    ] = False,
    end: Annotated[
        int | None,
        "--end NUMBER",
        "Revoke the user's access key with this number, and all older keys.",
        {"min": 1},
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Add or revoke a user's key.

    To rotate a key without downtime, add a key with --new, give it to all applications, and then
    revoke the old key with --end.

    A revocation takes effect at once. The exit code is 4 unless most machines of each region have
    stored it, because a failover could undo it. Repeat the command in that case.
    """
    if new == (end is not None):
        raise SettingsInvalid(
            "specify either --new to add an access key, or --end NUMBER to revoke one"
        )
    _change(nodes, name, "key" if new else "end", serial=end or 0)


def remove(name: UserName, nodes: Nodes = DEFAULT_NODES) -> None:
    """Remove a user, and revoke all of its keys and permissions.

    The removal takes effect at once. The exit code is 4 unless most machines of each region have
    stored it, because a failover could undo it. Repeat the command in that case.
    """
    _change(nodes, name, "remove")


def list_users(nodes: Nodes = DEFAULT_NODES) -> None:
    """List all users with their permissions and key numbers."""
    with _connect(nodes) as client, printed_warnings():
        users = client.users()
    out.json([user._asdict() for user in users])
    rows = [[user.name, _permissions_text(user), ", ".join(map(str, user.keys))] for user in users]
    out.table(["user", "may", "keys"], rows)


def _connect(nodes: str) -> Client:
    if not read_connection_config(nodes, variable(SECURE_VARIABLE)).secure:
        raise SettingsInvalid(NO_TLS)
    return connect_to(nodes)


def _permissions_text(user: User) -> str:
    """Describe a user's permissions, highest access level first, and its rate limits."""
    strongest_first = sorted(user.rights.items(), key=lambda item: -LEVELS[item[1]])
    parts = [
        "monitor" if tables == MONITOR else f"{right} {tables}" for tables, right in strongest_first
    ]
    text = ", ".join(parts) or "nothing"
    return f"{text}; at most {limits_text(user.limits)} at each node" if user.limits else text


def _change(
    nodes: str,
    name: str,
    action: UserAction,
    rights: dict[str, str] | None = None,
    limit: list[Rate] | None = None,
    serial: int = 0,
) -> None:
    with _connect(nodes) as client:
        changed = client.change_user(
            name, action, rights=rights, limits=dict(limit or ()), serial=serial
        )
        members = {member.id: member.name for member in client.topology.members}
        login = connection_url(client, changed)
    missing = [members.get(member, str(member)) for member in changed.unreached]
    known = [name for member, name in members.items() if member not in changed.unreached]
    rights_now = None if changed.user is None else changed.user.rights
    out.json({"user": name, "rights": rights_now, "known": known, "login": login})
    out.line(_outcome(name, changed, ", ".join(known)))
    if missing:
        out.note(
            f"Not yet applied on {', '.join(missing)} (unreachable). The previous access keys "
            "and permissions remain in effect there until the change reaches those nodes."
        )
    if login:
        out.line(login)


def connection_url(client: Client, changed: UserChanged) -> str:
    """Return the connection URL with the access key that a change has issued, or ""."""
    if not changed.key or changed.user is None:
        return ""
    # List the nodes of this command's own region first, because a client prefers the region of its
    # first address.
    local_ids = {member.id for member in client.runtime.local_topology.members}
    in_order = sorted(client.topology.members, key=lambda member: member.id not in local_ids)
    addresses = ",".join(member.address for member in in_order)
    key_name = f"{changed.user.name}.{changed.user.keys[-1]}"
    return format_connection_url(addresses, changed.ca, key_name, changed.key)


def _outcome(name: str, changed: UserChanged, known: str) -> str:
    if changed.user is None:
        return f"{name}: removed; applied on {known}"
    text = f"{name}: may {_permissions_text(changed.user)}; applied on {known}"
    if not changed.key:
        return text
    keys = changed.user.keys
    if len(keys) > 1:
        text += (
            f". Both access keys work until you revoke the old one with `kvorum user key {name} "
            f"--end {keys[0]}`"
        )
    return f"{text}. Connection URL, for KVORUM_NODES:"
