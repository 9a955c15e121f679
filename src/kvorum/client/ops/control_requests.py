"""Builds the requests other than plain gets and puts: for tables, members, users and inspection."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvorum.client.arguments import (
    BYTES,
    Codec,
    Context,
    Key,
    MemberAction,
    context_bytes,
    key_bytes,
    quorum,
    several,
    sloppy_code,
    sort_key_bytes,
    table_id_bytes,
    table_name,
    table_options,
    whole,
)
from kvorum.client.net.addresses import Address, parse_address
from kvorum.client.ops.requests import Request, decode_found
from kvorum.client.results import Found
from kvorum.client.users import encode_limits
from kvorum.errors import BadContext, TooLarge
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import REGIONS_FORMAT
from kvorum.model.tables import TableChanges, TableOptions
from kvorum.wire.codec import ClientAnswer, MessageInvalid, encode
from kvorum.wire.framing import GET_OK
from kvorum.wire.messages import (
    LOCAL_KEYS_MAX,
    ControlRefused,
    ExplainAnswer,
    ExplainQuery,
    LocalAnswer,
    LocalQuery,
    StatusAnswer,
    StatusQuery,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
    TopologyAnswer,
    TopologyQuery,
)
from kvorum.wire.messages.changes import WaitAnswer, WaitQuery
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    RecoverQuery,
)
from kvorum.wire.messages.ranges import RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.stale_copies import (
    ASIDE_PAGE_MAX,
    AsideAnswer,
    AsideDiscard,
    AsideDiscarded,
    AsideQuery,
)
from kvorum.wire.messages.tracing import TraceAnswer, TraceQuery
from kvorum.wire.messages.users import UserAnswer, UserChange, UserList

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import Contact
    from kvorum.client.inspection_results import AsideCopy

# Control requests can take real work, so a responsive node gets more time before another is tried.
QUESTION_PATIENCE: Final = 200_000
CHANGE_PATIENCE: Final = 9_000_000  # The voters have 8 s to agree on a membership change.
# The node may have to wait for unreachable members. Even a silent node gets an eighth of this time,
# one second, before another node is tried.
AFTER_PATIENCE: Final = 8_000_000
# A node responds to a long poll after 5 s, even if nothing has changed.
WAIT_PATIENCE: Final = 7_000_000

Answer = TypeVar("Answer", bound=ClientAnswer)


class Ask(Request[Answer]):
    """A request that consists of one control message and its response."""

    __slots__ = ("answer_type", "question")

    def __init__(
        self,
        question: Any,
        answer_type: type[Answer],
        table: str = "",
        key: bytes = b"",
        target: int = 0,
    ) -> None:
        """``query`` must have a field ``request``, and a field ``table_id`` if
        ``table`` is given.
        """
        # These requests must not be repeated on another node. For example, creating a table on both
        # sides of a network partition would create two tables.
        changes = isinstance(question, TableCreate | TableSet | TableDrop | UserChange) or (
            isinstance(question, TraceQuery) and question.put
        )
        Request.__init__(self, table, key, not changes)
        self.target = target
        self.patience = QUESTION_PATIENCE
        self.changes = changes or isinstance(question, AsideDiscard)
        if isinstance(question, JoinQuery | MemberChange | RecoverQuery):
            self.patience = CHANGE_PATIENCE
        self.question = question
        self.answer_type = answer_type

    def frame(self, number: int, contact: Contact, lowest_open: int) -> bytes:
        question = self.question
        question.request = number
        if self.table:
            question.table_id = self.table_id
        # A node that is too old for range reads would silently ignore rate limits too.
        has_limits = isinstance(question, TableCreate | TableSet) and question.limits
        if (isinstance(question, RangeQuery) or has_limits) and not contact.ranges:
            return b""
        if isinstance(question, WaitQuery) and not contact.waits:
            return b""
        if isinstance(question, AfterQuery) and not contact.after:
            return b""
        if isinstance(question, JoinQuery) and question.region and not contact.regions:
            return b""
        return encode(question)

    def read(self, payload: bytes, message: ClientAnswer | None) -> Answer:
        if not isinstance(message, self.answer_type):
            raise MessageInvalid(
                f"{type(message).__name__} is not a valid response to "
                f"{type(self.question).__name__}"
            )
        return message


class AskAfter(Ask[Any]):
    """A get whose result must include the writes in a given context (read-your-writes)."""

    __slots__ = ("_codec",)

    def __init__(self, question: AfterQuery, table: str, codec: Codec[Any]) -> None:
        Ask.__init__(self, question, ControlRefused, table, question.partition_key)
        self.patience = AFTER_PATIENCE
        self._codec = codec

    def read(self, payload: bytes, message: ClientAnswer | None) -> Found[Any]:
        if payload[0] != GET_OK:
            raise MessageInvalid(f"unexpected response type {payload[0]:#x} for a get")
        return decode_found(payload, self._codec, self.partition_key)


def ask_after(
    table: str,
    key: Key,
    sort_key: Key,
    after: Context,
    r: int | None,
    sloppy: bool | None,
    codec: Codec[Any] = BYTES,
) -> AskAfter:
    seen = context_bytes(after)
    if not seen:
        raise BadContext("after is empty: pass the context of a get or write")
    question = AfterQuery(
        0, b"", key_bytes(key), sort_key_bytes(sort_key), seen, quorum("r", r), sloppy_code(sloppy)
    )
    return AskAfter(question, table, codec)


def ask_mark(
    table: str, key: Key, sort_key: Key, mark: int | None = None, wait: int = 0
) -> Ask[WaitAnswer]:
    """Return a long poll for a key's change marker, a number that changes with each write.

    The node responds when the marker differs from ``mark``, or after at most ``wait`` microseconds.
    It may also respond earlier.
    """
    question = WaitQuery(0, b"", key_bytes(key), sort_key_bytes(sort_key), mark, wait // 1000)
    ask = Ask(question, WaitAnswer, table, question.partition_key)
    if wait:
        ask.patience = WAIT_PATIENCE
        ask.timeout = 2 * WAIT_PATIENCE
    return ask


def ask_topology() -> Ask[TopologyAnswer]:
    return Ask(TopologyQuery(0, REGIONS_FORMAT), TopologyAnswer)


def ask_table(name: str) -> Ask[TableAnswer]:
    return Ask(TableQuery(0, table_name(name)), TableAnswer)


def ask_tables() -> Ask[TableAnswer]:
    return Ask(TableList(0), TableAnswer)


def ask_join(
    name: str, address: str, zone: str, weight: int, wall: int, region: str = ""
) -> Ask[JoinAnswer]:
    at = parse_address(address)
    query = JoinQuery(
        0,
        name,
        at.host,
        at.port,
        zone,
        whole("weight", weight, 0),
        whole("wall", wall, 0),
        region_from_text(region),
    )
    return Ask(query, JoinAnswer)


def ask_change(
    name: str,
    action: MemberAction,
    address: str,
    zone: str | None,
    weight: int | None,
    fewer_copies: bool,
    of_region: bool = False,
) -> Ask[MemberChanged]:
    at = parse_address(address) if address else Address("", 0)
    found = whole("weight", weight, 0)
    change = MemberChange(0, name, action, at.host, at.port, zone, found, fewer_copies, of_region)
    return Ask(change, MemberChanged)


def ask_users() -> Ask[UserAnswer]:
    return Ask(UserList(0), UserAnswer)


def ask_user(name: str, action: str, rights: list[tuple[str, int]], serial: int) -> Ask[UserAnswer]:
    return Ask(UserChange(0, name, action, rights, whole("serial", serial, 0)), UserAnswer)


def ask_recovery(without: Iterable[str], regions: Iterable[str] = ()) -> Ask[MemberChanged]:
    return Ask(RecoverQuery(0, list(without), list(regions)), MemberChanged)


def ask_status(member: int, samples_after: int = -1) -> Ask[StatusAnswer]:
    return Ask(StatusQuery(0, samples_after), StatusAnswer, target=member)


def ask_explain(table: str, key: Key, sort_key: Key) -> Ask[ExplainAnswer]:
    question = ExplainQuery(0, b"", key_bytes(key), sort_key_bytes(sort_key))
    return Ask(question, ExplainAnswer, table_name(table), question.partition_key)


def ask_local(table: str, keys: Iterable[Key], sort_key: Key, member: int) -> Ask[LocalAnswer]:
    pairs = [(key_bytes(key), sort_key_bytes(sort_key)) for key in several(keys)]
    if len(pairs) > LOCAL_KEYS_MAX:
        raise TooLarge(
            f"{len(pairs)} keys were given, but at most {LOCAL_KEYS_MAX} can be read at once"
        )
    return Ask(LocalQuery(0, b"", pairs), LocalAnswer, table_name(table), target=member)


def ask_aside(member: int, start: bytes, limit: int) -> Ask[AsideAnswer]:
    return Ask(AsideQuery(0, start, whole("limit", limit, 0)), AsideAnswer, target=member)


def ask_discard(member: int, copies: Iterable[AsideCopy]) -> Ask[AsideDiscarded]:
    named = [(copy.position, copy.digest) for copy in copies]
    if len(named) > ASIDE_PAGE_MAX:
        raise TooLarge(
            f"{len(named)} records were given, but at most {ASIDE_PAGE_MAX} can be discarded "
            "at once"
        )
    return Ask(AsideDiscard(0, named), AsideDiscarded, target=member)


def ask_trace(
    table: str,
    key: Key,
    sort_key: Key,
    value: bytes | None,
    context: bytes | None,
    needed: int | None,
    client_id: bytes,
) -> Ask[TraceAnswer]:
    question = TraceQuery(
        0,
        b"",
        key_bytes(key),
        sort_key_bytes(sort_key),
        value is not None,
        value or b"",
        context_bytes(context),
        quorum("w" if value is not None else "r", needed),
        client_id,
    )
    return Ask(question, TraceAnswer, table_name(table), question.partition_key)


def ask_create(
    name: str, options: TableOptions, limits: Mapping[str, int] | None = None
) -> Ask[TableAnswer]:
    wanted = table_options(options, TableOptions)
    return Ask(TableCreate.of(table_name(name), wanted, encode_limits(limits or {})), TableAnswer)


def ask_set(
    name: str, options: TableChanges, limits: Mapping[str, int] | None = None
) -> Ask[TableAnswer]:
    wanted = table_options(options, TableChanges)
    return Ask(TableSet.of(table_name(name), wanted, encode_limits(limits or {})), TableAnswer)


def ask_drop(name: str, table_id: bytes | str | None) -> Ask[TableAnswer]:
    wanted = b"" if table_id is None else table_id_bytes(table_id)
    return Ask(TableDrop(0, table_name(name), wanted), TableAnswer)
