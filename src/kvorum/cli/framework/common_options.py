"""Options that several commands share, and the function that connects to the cluster."""

import re
import warnings
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, Self

from kvorum.base.overrides import override
from kvorum.base.variables import (
    NODES_VARIABLE,
    REGION_VARIABLE,
    SECURE_VARIABLE,
    ZONE_VARIABLE,
    variable,
)
from kvorum.cli.framework.error_handling import note_cluster_reached
from kvorum.cli.framework.output import out, quoted, typed_bytes
from kvorum.client.net.addresses import COPY_ADVICE
from kvorum.client.net.addresses import DEFAULT_NODES as DEFAULT_NODES
from kvorum.client.net.credentials import is_connection_url, read_connection_config
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NodeTooOld, NoNodeReachable, SettingsInvalid
from kvorum.model.quorum import DurabilityName
from kvorum.model.rate_limits import RATE_MAX
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.wire.capabilities import COMMAND_SOFTWARE

if TYPE_CHECKING:
    from kvorum.client.dynamodb import ItemTable
    from kvorum.client.inspection_results import TableDescription

DEFAULT_TIMEOUT_SECONDS: Final = 10.0
# The timeout for changes to the cluster. If too few of the nodes that vote on a change respond, the
# error arrives only after 8 s, so the command must wait longer than that.
CHANGE_TIMEOUT_SECONDS: Final = 30.0


def utf8(text: str) -> None:
    """Reject text that is not UTF-8. Only keys, values and file names may contain other bytes."""
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError("must be valid UTF-8") from None


def directory(text: str) -> None:
    """Reject an empty path, which would mean the current directory."""
    if not text:
        raise ValueError("must name a directory")


Nodes = Annotated[
    str,
    "--nodes, -N HOST:PORT,...",
    "The addresses of one or more nodes of the cluster, or a connection URL.",
    {"variable": NODES_VARIABLE, "check": utf8},
]
Yes = Annotated[bool, "--yes", "Do not ask for confirmation."]
KeyArgument = Annotated[str, "KEY", "The key, as UTF-8 text."]
TableName = Annotated[str, "--table, -t NAME", "The name of the table.", {"check": utf8}]
SortKey = Annotated[str, "--sort-key KEY", "The sort key of the record, if it has one."]
HexKey = Annotated[
    bool, "--hex-key", "Interpret KEY and the value of --sort-key as hexadecimal bytes."
]
Prefix = Annotated[str, "--prefix TEXT", "Include only keys that begin with this text."]
Via = Annotated[
    bool,
    "--via",
    (
        "Send the request through the nodes in --nodes, even if they do not store the key. By "
        "default, the request goes directly to a node that stores the key."
    ),
]
Timeout = Annotated[float, "--timeout SECONDS", "How long to wait for a response.", {"min": 0.1}]
R = Annotated[
    int | None,
    "--r N",
    "The read quorum: how many replicas must respond. Defaults to the table's setting.",
    {"min": 1},
]
AllowIncomplete = Annotated[
    bool,
    "--allow-incomplete",
    "Warn instead of failing if a partition has fewer owners available than the read quorum, or a "
    "record is damaged on all of them. The result may then lack keys.",
]
W = Annotated[
    int | None,
    "--w N",
    "The write quorum: how many replicas must acknowledge. Defaults to the table's setting.",
    {"min": 1},
]
Sloppy = Annotated[
    bool | None,
    "--sloppy/--strict",
    "Whether fallback nodes, which stand in for unreachable replicas, count toward the quorum. "
    "Defaults to the table's setting.",
]
SloppyRead = Annotated[
    bool | None,
    "--sloppy/--strict",
    "Whether to print a possibly outdated result instead of failing while too few owners are "
    "available. Defaults to the table's setting sloppy_reads.",
]


class RecordName(NamedTuple):
    """The arguments that identify one record."""

    key: KeyArgument
    table: TableName = DEFAULT_TABLE
    sort_key: SortKey = ""
    hex_key: HexKey = False

    @property
    def keys(self) -> tuple[bytes, bytes]:
        """The key and the sort key as bytes. Raises ``SettingsInvalid`` for invalid hexadecimal."""
        if not self.hex_key:
            return typed_bytes(self.key), typed_bytes(self.sort_key)
        try:
            return bytes.fromhex(self.key), bytes.fromhex(self.sort_key)
        except ValueError:
            raise SettingsInvalid("--hex-key: the key is not hexadecimal") from None

    @override
    def __str__(self) -> str:
        """Describe the record for use in a message."""
        suffix = f" with sort key {quoted(self.sort_key)}" if self.sort_key else ""
        return quoted(self.key) + suffix


RATE: Final = re.compile(r"([0-9]{1,18})(?:([kMG]?)B|(units?))?(?:/s)?", re.IGNORECASE)
UNITS: Final = {"": 1, "k": 10**3, "m": 10**6, "g": 10**9}


class Rate(tuple[str, int]):
    """A rate limit such as ``500/s`` or ``2MB/s``, parsed into its kind and amount per second."""

    def __new__(cls, text: str) -> Self:
        match = RATE.fullmatch(text)
        limit = int(match[1]) * UNITS[(match[2] or "").lower()] if match is not None else -1
        if match is None or limit > RATE_MAX:
            raise ValueError(
                "must be a request rate such as 500/s, a byte rate such as 2MB/s, or a rate of "
                "work such as 2000units/s"
            )
        if match[3]:
            return super().__new__(cls, ("work", limit))
        return super().__new__(cls, ("requests" if match[2] is None else "bytes", limit))


Limit = Annotated[
    list[Rate] | None,
    "--limit RATE",
    "A rate limit per node, in requests per second (such as 500/s) or bytes per second (such as "
    "2MB/s). A user can also be limited in units of work (such as 2000units/s). Repeat the option "
    "to set several limits. To remove a limit, use 0/s, 0B/s or 0units/s.",
]


def engine_name(text: str) -> None:
    """Reject an unknown storage engine name."""
    from kvorum.server.disk.engine_registry import (
        check_name,  # Imported here because most commands do not need the storage code.
    )

    check_name(text)


def note_substitute_engine() -> None:
    """Tell a user who has not chosen an engine if new nodes cannot get the default one."""
    # Imported here because most commands do not need the storage code.
    from kvorum.server.disk.engine_registry import package_problem, substitute_notice

    if problem := package_problem():
        out.note(substitute_notice(problem))


EngineName = Annotated[
    str | None,
    "--engine NAME",
    "The storage engine: rocksdb, lmdb, sqlite, bdb, mysql or memory. The memory engine loses "
    "all data when the node stops. Defaults to the engine of the existing data, or else to "
    "rocksdb.",
    {"check": engine_name},
]
Durability = Annotated[
    DurabilityName | None,
    "--durability",
    (
        "How many replicas must sync the write to disk before the write is acknowledged. "
        "Defaults to the table's setting."
    ),
]


def connect_to(
    nodes: str,
    *,
    only_given: bool = False,
    timeout_seconds: float = DEFAULT_TIMEOUT_SECONDS,
    secure: str | None = None,
    region: str | None = None,
) -> Client:
    """Connect to the nodes that ``--nodes`` or ``KVORUM_NODES`` names.

    ``secure`` is the file with the cluster's CA, and defaults to ``KVORUM_SECURE``. ``region`` is
    the preferred region, and defaults to ``KVORUM_REGION``.
    """
    secure = variable(SECURE_VARIABLE) if secure is None else secure
    note_cluster_reached(False)
    region = variable(REGION_VARIABLE) if region is None else region
    try:
        login = read_connection_config(nodes, secure)
    except BadRequest as error:
        raise SettingsInvalid(f"--nodes or {NODES_VARIABLE}: {error}") from None
    try:
        # The client's warnings are printed below, each with the variable that caused it.
        with warnings.catch_warnings(action="ignore"):
            client = Client(
                nodes,
                only_given=only_given,
                timeout_seconds=timeout_seconds,
                secure=secure,
                software=COMMAND_SOFTWARE,  # Lets a full node tell it from a leaking program.
                zone=variable(ZONE_VARIABLE),
                region=region,
            )
        note_cluster_reached(True)
        if problem := client.runtime.routes.region_problem():
            out.note(f"{REGION_VARIABLE}: {problem}")
        if problem := client.runtime.routes.zone_problem():
            out.note(f"{ZONE_VARIABLE}: {problem}")
        return client
    except NoNodeReachable as error:
        if not is_connection_url(nodes) or login.ca or isinstance(error, NodeTooOld):
            raise
        raise NoNodeReachable(
            f"{error}; a connection URL must end with ?ca=...: {COPY_ADVICE}"
        ) from None


def tables_named(client: Client, name: str) -> "list[TableDescription]":
    """Describe the tables with this name. Read permission on the table is sufficient.

    There can be several, if a table with this name was created on both sides of a network
    partition. Raises ``UnknownTable``.
    """
    from kvorum.client.inspection_results import (
        describe_tables,  # Imported here so that gets and puts start faster.
    )
    from kvorum.client.ops.control_requests import make_table_request

    return describe_tables(client.runtime.run(make_table_request(name)))


def table_named(client: Client, name: str) -> "TableDescription":
    """Describe the first table with this name. Raises ``UnknownTable``."""
    return tables_named(client, name)[0]


def dynamodb_table(client: Client, name: str, by_storage_name: bool = False) -> "ItemTable | None":
    """Return the DynamoDB table for a name such as ``dynamodb.carts``, or None for other names."""
    if not name.startswith("dynamodb."):
        return None
    from kvorum.dynamodb.native_access import (
        find_table,  # Imported here so that other commands start faster.
    )

    return find_table(client, name, by_storage_name)
