"""The form of a table's settings that the compiled request path reads."""

from librt.strings import read_i64_le
from mypy_extensions import i64

from kvorum.base.counters import TableCounts
from kvorum.model.tables import TableSettings, option_of


class RequestSettings:
    """The settings of a table that are needed for every request.

    Compiled code reads these attributes directly, whereas reading an attribute of ``TableSettings``
    costs a function call.
    """

    __slots__ = (
        "counts", "durability", "id", "is_current", "number", "r", "resolution", "settings",
        "sloppy", "sloppy_reads", "ttl_seconds", "w",
    )  # fmt: skip

    def __init__(self, settings: TableSettings) -> None:
        self.settings = settings
        self.id = settings.id
        # The table id as an integer, as it is encoded in frames.
        self.number: i64 = read_i64_le(settings.id, 0)
        self.is_current = True  # Becomes False when the table is changed or dropped.
        self.r = settings.r
        self.w = settings.w
        self.durability: int = settings.durability
        self.sloppy = settings.sloppy
        self.sloppy_reads: bool = option_of(settings, "sloppy_reads")
        self.resolution = settings.resolution
        self.ttl_seconds = settings.ttl_seconds
        # The table's request counters, cached here by ``counts_of`` in ``protocol/environment.py``.
        self.counts: TableCounts | None = None
