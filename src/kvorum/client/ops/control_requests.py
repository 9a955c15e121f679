"""Builds the requests other than plain gets and puts: for tables, members, users and inspection."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvorum.base.durations import LONG_POLL_HEDGE, SLOW_REQUEST_HEDGE
from kvorum.base.overrides import override
from kvorum.client.arguments import (
    BYTES,
    Codec,
    Context,
    Key,
    MemberAction,
    checked_keys,
    context_bytes,
    integer_argument,
    key_bytes,
    quorum,
    sloppy_code,
    sort_key_bytes,
    table_id_bytes,
    table_name,
    table_options,
)
from kvorum.client.net.addresses import Address, parse_address
from kvorum.client.ops.requests import Request, decode_found
from kvorum.client.results import Found
from kvorum.client.user_types import encode_limits
from kvorum.errors import BadContext, KvorumError, OutcomeUnknown, TooLarge
from kvorum.model.cluster.regions import region_from_text
from kvorum.model.cluster.topology import REGIONS_FORMAT
from kvorum.model.consumers import consumer_of
from kvorum.model.table_options import TableChanges, TableOptions
from kvorum.wire.codec import MessageInvalid, encode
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
from kvorum.wire.messages.base import ClientAnswer, ClientRequest
from kvorum.wire.messages.changes import WaitAnswer, WaitQuery
from kvorum.wire.messages.hot_keys import TopAnswer, TopQuery
from kvorum.wire.messages.listing import KeysQuery
from kvorum.wire.messages.membership_changes import (
    JoinAnswer,
    JoinQuery,
    MemberChange,
    MemberChanged,
    RecoverQuery,
    SpreadQuery,
)
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.rollbacks import RollbackClear, RollbackCleared
from kvorum.wire.messages.stale_copies import (
    ASIDE_PAGE_MAX,
    AsideAnswer,
    AsideDiscard,
    AsideDiscarded,
    AsideQuery,
)
from kvorum.wire.messages.tracing import TraceAnswer, TraceQuery
from kvorum.wire.messages.user_admin import UserAnswer, UserChange, UserList

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection
    from kvorum.client.inspection_results import AsideCopy

# How long to wait for a responsive node before a control request is also sent to another node. This
# is longer than for gets and puts, because control requests can take more work.
CONTROL_HEDGE_DELAY_US: Final = 200_000
# How long to wait for a node's request counts after the end of the measurement.
TOP_GRACE_US: Final = 3_000_000
NO_MARK: Final = -1  # Differs from the change marker of every key.

Answer = TypeVar("Answer", bound=ClientAnswer)


class ControlRequest(Request[Answer]):
    """A request that consists of one control message and its response."""

    __slots__ = ("query", "response_type")

    def __init__(
        self,
        query: ClientRequest,
        answer_type: type[Answer],
        table: str = "",
        key: bytes = b"",
        target: int = 0,
    ) -> None:
        """``query`` needs a field ``table_id`` if ``table`` is given."""
        Request.__init__(self, table, key, query.is_repeatable)
        self.target = target
        self.hedge_delay_us = query.hedge_delay_us or CONTROL_HEDGE_DELAY_US
        self.is_write = query.changes_state
        self.waits_for_link = query.has_large_response
        self.query: Any = query
        self.response_type = answer_type

    @property
    @override
    def is_long_poll(self) -> bool:
        query: ClientRequest = self.query
        return query.is_long_poll

    @property
    @override
    def lists_keys(self) -> bool:
        return isinstance(self.query, KeysQuery)

    @override
    def frame(self, number: int, connection: NodeConnection, lowest_open: int) -> bytes:
        query = self.query
        query.request = number
        if self.table:
            query.table_id = self.table_id
        return encode(query) if connection.handles(type(query)) else b""

    @override
    def read(self, payload: bytes, message: ClientAnswer | None) -> Answer:
        if not isinstance(message, self.response_type):
            raise MessageInvalid(
                f"{type(message).__name__} is not a valid response to {type(self.query).__name__}"
            )
        return message

    @override
    def fail(self, error: KvorumError) -> None:
        # A repeated change usually ends with a timeout, and only an earlier attempt has the cause.
        cause = self.failures.doubt_reason or str(self.failures.refusal or "")
        if isinstance(error, OutcomeUnknown) and cause not in str(error):
            error = OutcomeUnknown(f"{error}; an earlier attempt reported: {cause}")
        Request.fail(self, error)


class GetAfter(ControlRequest[Any]):
    """A get whose result must include the writes in a given context (read-your-writes)."""

    __slots__ = ("_codec",)

    def __init__(self, query: AfterQuery, table: str, codec: Codec[Any]) -> None:
        ControlRequest.__init__(self, query, ControlRefused, table, query.partition_key)
        self.hedge_delay_us = SLOW_REQUEST_HEDGE.us
        self._codec = codec

    @override
    def read(self, payload: bytes, message: ClientAnswer | None) -> Found[Any]:
        if payload[0] != GET_OK:
            raise MessageInvalid(f"unexpected response type {payload[0]:#x} for a get")
        return decode_found(payload, self._codec, self.partition_key)


def make_get_after(
    table: str,
    key: Key,
    sort_key: Key,
    after: Context,
    r: int | None,
    sloppy: bool | None,
    codec: Codec[Any] = BYTES,
) -> GetAfter:
    seen = context_bytes(after)
    if not seen:
        raise BadContext(
            "the argument `after` is empty: pass the context that an earlier read or write returned"
        )
    query = AfterQuery(
        0, b"", key_bytes(key), sort_key_bytes(sort_key), seen, quorum("r", r), sloppy_code(sloppy)
    )
    return GetAfter(query, table, codec)


def make_wait_request(
    table: str, key: Key, sort_key: Key, mark: int | None = None, wait: int = 0
) -> ControlRequest[WaitAnswer]:
    """Return a long poll for a key's change marker, a number that changes with each write.

    The node responds when the marker differs from ``mark``, or after at most ``wait`` microseconds.
    It may also respond earlier.
    """
    # Round up, because a wait of less than a millisecond would be sent as no wait.
    query = WaitQuery(0, b"", key_bytes(key), sort_key_bytes(sort_key), mark, -(-wait // 1000))
    request = ControlRequest(query, WaitAnswer, table, query.partition_key)
    if wait:
        request.hedge_delay_us = LONG_POLL_HEDGE.us
        request.timeout = 2 * LONG_POLL_HEDGE.us
    return request


def make_lock_wait_request(
    table: str,
    key: str,
    mark: int | None,
    wait: int,
    waiter: str,
    waited: int,
    follows_release: bool,
) -> ControlRequest[WaitAnswer]:
    """Return a long poll that ends when it is a waiter's turn to look at a lock."""
    request = make_wait_request(table, key, b"", mark, wait)
    query = request.query
    assert isinstance(query, WaitQuery)
    query.waiter, query.waited_ms, query.follows_release = waiter, waited // 1000, follows_release
    return request


def make_topology_request() -> ControlRequest[TopologyAnswer]:
    return ControlRequest(TopologyQuery(0, REGIONS_FORMAT), TopologyAnswer)


def make_table_request(name: str) -> ControlRequest[TableAnswer]:
    return ControlRequest(
        TableQuery(0, name if consumer_of(name) else table_name(name)), TableAnswer
    )


def make_list_tables(member: int = 0) -> ControlRequest[TableAnswer]:
    return ControlRequest(TableList(0), TableAnswer, target=member)


def make_join_request(
    name: str, address: str, zone: str, weight: int, wall: int, region: str = ""
) -> ControlRequest[JoinAnswer]:
    at = parse_address(address)
    query = JoinQuery(
        0,
        name,
        at.host,
        at.port,
        zone,
        integer_argument("weight", weight, 0),
        integer_argument("wall", wall, 0),
        region_from_text(region),
    )
    return ControlRequest(query, JoinAnswer)


def make_member_change(
    name: str,
    action: MemberAction,
    address: str,
    zone: str | None,
    weight: int | None,
    fewer_copies: bool,
    of_region: bool = False,
) -> ControlRequest[MemberChanged]:
    at = parse_address(address) if address else Address("", 0)
    checked_weight = integer_argument("weight", weight, 0)
    change = MemberChange(
        0, name, action, at.host, at.port, zone, checked_weight, fewer_copies, of_region
    )
    return ControlRequest(change, MemberChanged)


def make_spread_request() -> ControlRequest[MemberChanged]:
    return ControlRequest(SpreadQuery(0), MemberChanged)


def make_list_users() -> ControlRequest[UserAnswer]:
    return ControlRequest(UserList(0), UserAnswer)


def make_user_change(
    name: str, action: str, rights: list[tuple[str, int]], serial: int
) -> ControlRequest[UserAnswer]:
    return ControlRequest(
        UserChange(0, name, action, rights, integer_argument("serial", serial, 0)), UserAnswer
    )


def make_recovery_request(
    without: Iterable[str], regions: Iterable[str] = ()
) -> ControlRequest[MemberChanged]:
    return ControlRequest(RecoverQuery(0, list(without), list(regions)), MemberChanged)


def make_status_request(member: int, samples_after: int = -1) -> ControlRequest[StatusAnswer]:
    return ControlRequest(StatusQuery(0, samples_after), StatusAnswer, target=member)


def make_top_request(member: int, seconds: float, limit: int) -> ControlRequest[TopAnswer]:
    query = TopQuery(0, round(seconds * 1000), limit)
    request = ControlRequest(query, TopAnswer, target=member)
    request.timeout = query.duration_ms * 1000 + TOP_GRACE_US
    # A repetition would start the measurement again. Requests to a silent node are repeated after
    # an eighth of this delay.
    request.hedge_delay_us = 8 * request.timeout
    return request


def make_explain_request(table: str, key: Key, sort_key: Key) -> ControlRequest[ExplainAnswer]:
    query = ExplainQuery(0, b"", key_bytes(key), sort_key_bytes(sort_key))
    return ControlRequest(query, ExplainAnswer, table_name(table), query.partition_key)


def make_local_get(
    table: str, keys: Iterable[Key], sort_key: Key, member: int
) -> ControlRequest[LocalAnswer]:
    pairs = [(key_bytes(key), sort_key_bytes(sort_key)) for key in checked_keys(keys)]
    if len(pairs) > LOCAL_KEYS_MAX:
        raise TooLarge(
            f"{len(pairs)} keys were given, but at most {LOCAL_KEYS_MAX} can be read at once"
        )
    return ControlRequest(LocalQuery(0, b"", pairs), LocalAnswer, table_name(table), target=member)


def make_list_aside(member: int, start: bytes, limit: int) -> ControlRequest[AsideAnswer]:
    return ControlRequest(
        AsideQuery(0, start, integer_argument("limit", limit, 0)), AsideAnswer, target=member
    )


def make_discard_aside(member: int, copies: Iterable[AsideCopy]) -> ControlRequest[AsideDiscarded]:
    named = [(copy.position, copy.digest) for copy in copies]
    if len(named) > ASIDE_PAGE_MAX:
        raise TooLarge(
            f"{len(named)} records were given, but at most {ASIDE_PAGE_MAX} can be discarded "
            "at once"
        )
    return ControlRequest(AsideDiscard(0, named), AsideDiscarded, target=member)


def make_clear_rollback(member: int) -> ControlRequest[RollbackCleared]:
    return ControlRequest(RollbackClear(0), RollbackCleared, target=member)


def make_trace_request(
    table: str,
    key: Key,
    sort_key: Key,
    value: bytes | None,
    context: bytes | None,
    needed: int | None,
    client_id: bytes,
) -> ControlRequest[TraceAnswer]:
    query = TraceQuery(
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
    return ControlRequest(query, TraceAnswer, table_name(table), query.partition_key)


def make_create_table(
    name: str, options: TableOptions, limits: Mapping[str, int] | None = None
) -> ControlRequest[TableAnswer]:
    wanted = table_options(options, TableOptions)
    return ControlRequest(
        TableCreate.of(table_name(name), wanted, encode_limits(limits or {})), TableAnswer
    )


def make_set_table(
    name: str, options: TableChanges, limits: Mapping[str, int] | None = None
) -> ControlRequest[TableAnswer]:
    wanted = table_options(options, TableChanges)
    return ControlRequest(
        TableSet.of(table_name(name), wanted, encode_limits(limits or {})), TableAnswer
    )


def make_drop_table(name: str, table_id: bytes | str | None) -> ControlRequest[TableAnswer]:
    wanted = b"" if table_id is None else table_id_bytes(table_id)
    return ControlRequest(TableDrop(0, table_name(name), wanted), TableAnswer)
