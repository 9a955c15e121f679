"""Messages that read and change table settings, and that spread them between members."""

from collections.abc import Mapping
from typing import Any, Self, cast

import msgspec

from kvorum.model.table_options import OPTION_TYPES, OptionValue
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, Message, ReadRequest


class BackupReport(msgspec.Struct, frozen=True, array_like=True):
    """The last backups that a node knows of. Times are seconds since 1970, or 0 for never."""

    ended: int  # When the last complete backup ended.
    every: int  # The interval of the backup service in seconds; 0 if there is none.
    # If an incomplete backup was made after the last complete one: when the incomplete backup
    # ended.
    incomplete_ended: int = 0
    missing_regions: list[str] = []  # The regions whose writes the incomplete backup may lack.


class TablesUpdate(Message, tag=12):
    """Member to member: sends table settings.

    It is sent after a change, or when the two nodes find that their settings differ. The response
    is ``TablesUpdated``.
    """

    tables_path = ("tables",)

    number: int  # The number that the response repeats, or 0 if no confirmation is needed.
    tables: list[TableSettings]
    users: list[AclRegister] = []  # Users, access rights and rate limits.
    wants_sizes: bool = False  # The response should include the sizes of the receiver's tables.
    # The last backups that the sender knows of. This field is filled in on a new connection, if any
    # backup has been made.
    backup: BackupReport | None = None
    # Table names and ids. The response should include the tables that the receiver knows by them.
    wanted: tuple[list[str], list[bytes]] | None = None
    # With ``wanted``: a table that the sender wants to create (``protocol/tables/name_claims.py``).
    claim: TableSettings | None = None


class TablesUpdated(Message, tag=13):
    """Confirms that a ``TablesUpdate`` and all earlier ones are merged, and changes are synced."""

    tables_path = ("rivals",)

    number: int
    # The id, record count and size in bytes of each table in the sender's store. None if the sizes
    # were not requested or are unknown.
    sizes: list[tuple[bytes, int, int]] | None = None
    is_estimate: bool = False  # The sizes are estimates.
    # What the sender knows instead of the settings in the update: other states of those tables, and
    # other tables with their names. Also the tables that the update wanted.
    rivals: list[TableSettings] = []
    vote: TableSettings | None = None  # The first claim for the name that the update has claimed.


class TableQuery(ReadRequest, tag=23):
    """Client to node: looks up a table by name. The response is ``TableAnswer``."""

    request: int
    name: str


class TableList(ReadRequest, tag=24):
    """Client to node: lists all tables. The response is ``TableAnswer``."""

    request: int


class TableAnswer(ClientAnswer, tag=25):
    """The response to every request that reads or changes table settings."""

    tables_path = ("tables",)

    request: int
    tables: list[TableSettings]  # The requested tables, or the table that was changed.
    unreached: list[int] = []  # Members that have not confirmed the change yet.
    conflicts: list[str] = []  # Names that are used by more than one table.
    limits: list[AclRegister] = []  # The rate limits of these tables.
    # The id, record count and size in bytes of each table whose size is known. Each record is
    # counted once, regardless of the replication factor.
    sizes: list[tuple[bytes, int, int]] = []
    about: bool = True  # The sizes are estimates.
    # In a list of all tables: the node may have missed creations and drops.
    is_unconfirmed: bool = False


class TableSpec(ChangeRequest):
    """Base class of the requests that specify a table's settings (``TableOptions``).

    Each setting of the first release has its own field, whose default means "not specified". Later
    settings are in the field ``more``.
    """

    request: int
    name: str

    @classmethod
    def of(cls, name: str, options: Mapping[str, Any], limits: list[tuple[str, int]]) -> Self:
        """Return a request with these options and limits."""
        known = {option: options[option] for option in options if option in cls.__struct_fields__}
        more = {option: options[option] for option in options if option not in known}
        constructor: Any = cls
        return cast(Self, constructor(0, name, limits=limits, more=more, **known))

    @property
    def options(self) -> dict[str, Any]:
        """The options that the request specifies, by name."""
        fields = zip(self.__struct_fields__[2:], self.__struct_defaults__, strict=True)
        specified = {
            name: getattr(self, name) for name, default in fields if getattr(self, name) != default
        }
        later: dict[str, Any] = specified.pop("more", {})
        return later | {name: specified[name] for name in specified if name in OPTION_TYPES}


class TableCreate(TableSpec, tag=26):
    """Client to node: creates a table. The response is ``TableAnswer``.

    If the table already exists with the specified settings, nothing changes. A new table inherits
    all unspecified settings from the table ``default``.
    """

    r: int = 0
    w: int = 0
    resolution: str = ""
    durability: str = ""
    sloppy: bool | None = None
    ttl_seconds: int = 0
    max_siblings: int = 0
    max_record_bytes: int = 0
    # Rate limits, each as a name from ``LIMITS`` and an amount per second (0 for unlimited). Limits
    # are not inherited from the table ``default``.
    limits: list[tuple[str, int]] = []
    # Settings that were added after the first release, by name.
    more: dict[str, OptionValue] = {}
    # Derive the table's id from its name alone, and refuse if that table has been renamed.
    id_from_name: bool = False
    # With ``id_from_name``: refuse if the table was dropped after this time, at which the restore
    # began. It is in microseconds since 1970, or 0.
    began_at: int = 0


class TableSet(TableSpec, tag=27):
    """Client to node: changes a table's settings. The response is ``TableAnswer``."""

    r: int = 0
    w: int = 0
    durability: str = ""
    sloppy: bool | None = None
    ttl_seconds: int = -1
    max_siblings: int = 0
    max_record_bytes: int = 0
    new_name: str = ""  # Empty if the table keeps its name.
    limits: list[tuple[str, int]] = []
    more: dict[str, OptionValue] = {}


class OptionsRestore(ChangeRequest, tag=450):
    """Client to node: replaces all extra options of a table that is being restored.

    Unlike ``TableSet``, this accepts options that are unknown or fixed at creation. The response is
    ``TableAnswer``.
    """

    request: int
    name: str
    options: dict[str, OptionValue]


class TableDrop(ChangeRequest, tag=28):
    """Client to node: drops a table. The response is ``TableAnswer``.

    The table's records become unreadable at once, and are removed in the background.
    """

    request: int
    name: str
    # Selects one of several tables with the same name. Empty if the name is unique.
    table_id: bytes = b""
