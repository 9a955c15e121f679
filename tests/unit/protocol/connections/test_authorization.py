"""Tests authorization. The tables here list the right that each request and HTTP route needs."""

from types import SimpleNamespace

import pytest

from kvorum.api.rest import url_parsing
from kvorum.api.rest.routes import ROUTES
from kvorum.api.rest.routes import need_of as rest_need_of
from kvorum.client.ops.requests import decode_failure
from kvorum.errors import NOT_ALLOWED, THROTTLED
from kvorum.model.consumers import ConsumerId
from kvorum.model.rate_limits import BYTES, REQUESTS
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.model.users import (
    EVERYTHING,
    MONITOR,
    OWNER,
    AccessLevel,
    AclRegister,
    key_of,
    parse_key_name,
    proof_of,
)
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.request_handlers import ANY_USER, NO_RIGHT, RequiredRight
from kvorum.wire import messages as wire
from kvorum.wire.client_frames import (
    LEADER_SCAN,
    TOMBSTONE,
    WHOLE_RECORD,
    get_frame,
    put_frame,
    unpack_failure,
)
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import LENGTH_BYTES, REFUSED
from kvorum.wire.messages import Message
from kvorum.wire.messages.base import ClientRequest
from kvorum.wire.messages.dynamodb import DynamoQuery
from kvorum.wire.messages.hot_keys import TopQuery
from kvorum.wire.messages.listing import KeysQuery
from kvorum.wire.messages.tracing import TraceQuery
from kvorum.wire.messages.union import CONTROL_TYPES
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions
from tests.support.rights.case import Need
from tests.support.rights.native_protocol import CASES

SECRET = b"secret"
ID = DEFAULT_TABLE_ID
# Users with one right each, from least to most privileged. The right of ``nobody`` is for another
# table.
USERS = {
    "nobody": ("other", AccessLevel.ADMIN),
    "monitor": (MONITOR, AccessLevel.READ),
    "reader": ("def*", AccessLevel.READ),
    "writer": ("default", AccessLevel.WRITE),
    "table-admin": ("default", AccessLevel.ADMIN),
    "admin": (EVERYTHING, AccessLevel.ADMIN),
}
ALL = tuple(USERS)
READ = ("reader", "writer", "table-admin", "admin")
WRITE = READ[1:]
ADMIN = READ[2:]
WATCH = ("monitor", "admin")
OWN = ("admin",)
NONE = b""
CONSUMER = ConsumerId(ID, "copy", 0)
PUT = (b"k", NONE, NONE, b"v", NONE, b"client-1", 1, 0, 0, 0, 255, 255, 0)

USERS_WITH = {
    Need.LOGIN: ALL,
    Need.MONITOR: WATCH,
    Need.READ: READ,
    Need.WRITE: WRITE,
    Need.ADMIN: ADMIN,
    Need.CLUSTER: OWN,
}
# These cases also need a right for a new name or for the consumers' tables, which ``USERS`` lack.
NEED_SECOND_RIGHT = {
    "TableCreate", "TableSet (rename)", "ConsumerOpen", "ConsumerDrop", "CandidatesQuery",
    "TableQuery (receipts)",
}  # fmt: skip


def request_of(name: str) -> Message:
    """Return the message that a case of the rights matrix sends, here for the default table."""
    table = SimpleNamespace(
        id=ID, name="default", receipts=CONSUMER.receipts_table, new_name=lambda: "defaults"
    )
    given = "default" if name.startswith("Table") else NONE
    return CASES[name].call(SimpleNamespace(send=lambda message: message), table, given)


REQUESTS_AND_USERS: list[tuple[Message, tuple[str, ...]]] = [
    *(
        (request_of(name), OWN if name in NEED_SECOND_RIGHT else USERS_WITH[case.need])
        for name, case in CASES.items()
        if not name.startswith(("get", "put"))
    ),
    # The table already exists, so this request changes nothing.
    (wire.TableCreate(1, "default", resolution="lww"), READ),
    (TraceQuery(1, ID, b"k", put=True, client=b"client-1"), WRITE),
]
GET = get_frame(1, 0, ID, b"k", NONE, 0, 255)
FRAMES: list[tuple[bytes, tuple[str, ...]]] = [
    *((encode(request), wanted) for request, wanted in REQUESTS_AND_USERS),
    (GET, READ),
    (get_frame(1, LEADER_SCAN, ID, b"k", NONE, 0, 255), READ),
    (get_frame(1, LEADER_SCAN, b"dropped\0", b"k", NONE, 0, 255), OWN),
    (put_frame(1, 0, ID, *PUT), WRITE),
    (put_frame(1, TOMBSTONE | WHOLE_RECORD, ID, *PUT), ADMIN),
]


def secure_node() -> tuple[OneNode, Access]:
    harness = OneNode(count=1, n=1, durable=False)
    harness.node.tables.learn([], [AclRegister(name, "", 1, 1, 1) for name in USERS])
    harness.node.tables.learn(
        [], [AclRegister(name, tables, 1, level=level) for name, (tables, level) in USERS.items()]
    )
    return harness, Access(harness.node, (SECRET, b"old"), is_required=True)


def permission_errors(harness: OneNode, access: Access, caller: Caller, frame: bytes) -> list[str]:
    """Return the permission errors that the request causes, or an empty list if it is allowed."""
    passed = access.allowed(harness.client, caller, [frame[LENGTH_BYTES:]])
    texts = []
    for payload in harness.client.take():
        if payload[0] == REFUSED:
            code, text = decode_failure(payload)
        else:
            response = decode_control(payload)
            code, text = getattr(response, "code", 0), getattr(response, "text", "")
        if code == NOT_ALLOWED:
            texts.append(text)
    assert len(texts) + len(passed) <= 1
    return texts


@pytest.mark.parametrize(("frame", "wanted"), FRAMES)
def test_request_is_allowed_only_for_users_with_the_required_right(
    frame: bytes, wanted: tuple[str, ...]
) -> None:
    harness, access = secure_node()
    assert wanted == tuple(
        name for name in USERS if not permission_errors(harness, access, Caller(name, 1), frame)
    )


def test_every_client_request_type_has_an_authorization_test_case() -> None:
    request_types = {kind for kind in CONTROL_TYPES if issubclass(kind, ClientRequest)}
    # Only real server processes handle DynamoQuery, so tests/cluster/dynamodb/test_tools.py checks
    # its rights.
    assert request_types == {type(request) for request, _ in REQUESTS_AND_USERS} | {DynamoQuery}


def test_user_cannot_send_internal_cluster_messages() -> None:
    harness, access = secure_node()
    update = encode(wire.TablesUpdate(1, []))
    assert permission_errors(harness, access, Caller("writer", 1), update)


def test_request_for_which_the_node_has_no_handler_needs_an_administrator() -> None:
    harness, access = secure_node()
    query = encode(DynamoQuery(1, "ListTables", b"{}"))
    assert permission_errors(harness, access, Caller("writer", 1), query)


def test_change_of_rights_applies_to_the_next_request() -> None:
    harness, access = secure_node()
    get, caller = GET, Caller("reader", 1)
    assert permission_errors(harness, access, caller, get) == []
    harness.node.tables.learn([], [AclRegister("reader", "def*", 1, version=(1, 1))])
    [text] = permission_errors(harness, access, caller, get)
    assert_mentions(
        text,
        "user reader",
        "read default",
        "allowed: nothing",
        "kvorum user set reader --read default",
    )
    harness.node.tables.learn([], [AclRegister("writer", "", 1, 2, 2)])
    [text] = permission_errors(harness, access, Caller("writer", 1), get)
    assert "was revoked" in text
    assert harness.env.events.count("not_allowed") == 2
    assert permission_errors(harness, access, Caller("writer", 2), get) == []


@pytest.mark.parametrize("frame", [frame for frame, _ in FRAMES], ids=range(len(FRAMES)))
def test_revoked_key_is_refused_every_request_on_its_open_connection(frame: bytes) -> None:
    harness, access = secure_node()
    harness.node.tables.learn([], [AclRegister("admin", "", 1, 2, 2)])
    [text] = permission_errors(harness, access, Caller("admin", 1), frame)
    assert_mentions(text, "revoked")


def test_denied_table_creation_suggests_commands_for_an_administrator() -> None:
    harness, access = secure_node()
    [text] = permission_errors(
        harness, access, Caller("reader", 1), encode(wire.TableCreate(1, "defects"))
    )
    assert_mentions(text, "user reader", "admin defects", "(allowed: read def*)")
    assert_mentions(text, "kvorum table create defects", "kvorum user set reader --admin defects")
    assert "--resolution" not in text
    [text] = permission_errors(
        harness, access, Caller("reader", 1), encode(wire.TableCreate(1, "secret"))
    )
    assert_mentions(
        text, "admin secret", "(allowed: read def*)", "kvorum user set reader --admin secret"
    )
    assert "kvorum table create" not in text


def test_suggested_command_creates_the_table_with_the_requested_resolution() -> None:
    harness, access = secure_node()
    create = encode(wire.TableCreate(1, "defects", resolution="map"))
    [text] = permission_errors(harness, access, Caller("reader", 1), create)
    assert_mentions(text, "kvorum table create defects --resolution map")


def test_denied_read_of_a_lock_suggests_the_right_to_write() -> None:
    _, access = secure_node()
    refusal = access.refusal(Caller("reader", 1), RequiredRight(AccessLevel.READ, "kvorum.locks"))
    assert_mentions(str(refusal), "kvorum user set reader --write kvorum.locks")


def test_denied_cluster_request_does_not_suggest_creating_a_table() -> None:
    harness, access = secure_node()
    harness.node.tables.learn([], [AclRegister("reader", EVERYTHING, 1, level=AccessLevel.READ)])
    [text] = permission_errors(harness, access, Caller("reader", 1), encode(TopQuery(1, 1000, 10)))
    assert_mentions(text, "kvorum user set reader --admin '*'")
    assert "kvorum table create" not in text


@pytest.mark.parametrize(
    ("level", "tables", "option"),
    [
        (AccessLevel.READ, MONITOR, "--monitor"),
        (AccessLevel.ADMIN, "default", "--admin default"),
        (AccessLevel.WRITE, "defects", "--write defects"),
        (AccessLevel.ADMIN, "kvorum.locks", "--admin kvorum.locks"),
    ],
)
def test_refusal_suggests_only_the_missing_right(level, tables, option) -> None:
    _, access = secure_node()
    refusal = access.refusal(Caller("reader", 1), RequiredRight(level, tables))
    assert str(refusal).endswith(f"run: kvorum user set reader {option}")


def test_flag_of_a_get_means_nothing_in_a_put_and_vice_versa() -> None:
    harness, access = secure_node()
    for frame in (
        get_frame(1, WHOLE_RECORD, ID, b"k", NONE, 0, 255),
        put_frame(1, LEADER_SCAN, b"dropped\0", *PUT),
    ):
        assert permission_errors(harness, access, Caller("writer", 1), frame) == []


def test_throttled_user_is_told_when_to_retry() -> None:
    harness, access = secure_node()
    harness.node.tables.learn(
        [], [AclRegister("reader", REQUESTS, 1, last=4, level=AccessLevel.READ)]
    )
    caller, get = Caller("reader", 1), GET[LENGTH_BYTES:]
    assert len(access.allowed(harness.client, caller, [get] * 6)) == 4
    responses = [decode_failure(payload) for payload in harness.client.take()]
    assert [code for code, _ in responses] == [THROTTLED] * 2
    for _, text in responses:
        assert_mentions(text, "reader", "4/s", "251 ms")
    harness.advance(251_000)
    listing = encode(KeysQuery(1, ID, NONE, NONE, 1))[LENGTH_BYTES:]
    assert access.allowed(harness.client, caller, [listing, get]) == [listing]
    assert unpack_failure(harness.client.take()[0], 0)[2] == 250
    assert len(access.allowed(harness.client, Caller("writer", 1), [get] * 6)) == 6


def test_large_responses_use_up_the_rate_limit_and_delay_later_requests() -> None:
    harness, access = secure_node()
    harness.node.tables.learn(
        [], [AclRegister("reader", BYTES, 1, last=1000, level=AccessLevel.READ)]
    )
    caller, get = Caller("reader", 1), GET[LENGTH_BYTES:]
    assert access.allowed(harness.client, caller, [get] * 6) == [get] * 6
    access.count_bytes(caller, 4000 - 6 * len(get))
    harness.advance(2_999_000)
    early = access.count(caller)
    assert_mentions(str(early), "1kB/s", "2 ms")
    harness.advance(2000)
    assert access.count(caller) is None


def test_login_requires_a_valid_key_of_an_existing_user() -> None:
    harness, access = secure_node()
    assert access.log_in("reader.1", key_of(SECRET, "reader", 1), "") == Caller("reader", 1)
    assert access.log_in("reader.1", key_of(b"old", "reader", 1), "") == Caller("reader", 1, 1)
    assert access.log_in(OWNER, key_of(SECRET, OWNER, 0), "") == Caller(OWNER, 0)
    for name, key in [
        ("reader.1", key_of(b"other", "reader", 1)),
        ("reader.2", key_of(SECRET, "reader", 2)),  # This key has not been issued yet.
        ("reader", key_of(SECRET, "reader", 0)),
        ("eve.1", key_of(SECRET, "eve", 1)),
        ("", ""),
        (OWNER, "\xfc"),
    ]:
        assert access.log_in(name, key, "10.0.0.9:5") is None
    assert harness.env.events == ["login_refused"] * 6
    assert harness.env.counters.logins_refused == 6
    assert [detail.get("user") for _, detail in harness.env.reported[-3:]] == [None, None, OWNER]


# HTTP routes.

T = RequiredRight(AccessLevel.READ, "t")
REST_RIGHTS: dict[int, dict[bytes, RequiredRight]] = {
    url_parsing.INDEX: dict.fromkeys((b"GET", b"HEAD"), NO_RIGHT),
    url_parsing.OPENAPI: dict.fromkeys((b"GET", b"HEAD"), NO_RIGHT),
    url_parsing.SERVER: dict.fromkeys(
        (b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE"), NO_RIGHT
    ),  # This route only returns an error.
    url_parsing.TABLES: dict.fromkeys((b"GET", b"HEAD"), ANY_USER),
    url_parsing.TABLE: dict.fromkeys((b"GET", b"HEAD"), T)
    | dict.fromkeys((b"PUT", b"PATCH", b"DELETE"), RequiredRight(AccessLevel.ADMIN, "t")),
    url_parsing.KEYS: dict.fromkeys((b"GET", b"HEAD"), T),
    url_parsing.KEY: dict.fromkeys((b"GET", b"HEAD"), T)
    | dict.fromkeys((b"POST", b"PUT", b"PATCH", b"DELETE"), RequiredRight(AccessLevel.WRITE, "t")),
    url_parsing.BATCH: {b"POST": T},
    url_parsing.CHANGES: dict.fromkeys((b"GET", b"HEAD"), T),
}


def test_every_rest_route_requires_the_expected_right() -> None:
    for number, route in ROUTES.items():
        rights = {}
        for method in (*route.operations, *([b"HEAD"] if b"GET" in route.operations else [])):
            target = url_parsing.RequestHead(number, b"" if number == url_parsing.TABLES else b"t")
            target.method = method
            rights[method] = rest_need_of(target)
        assert rights == REST_RIGHTS[number], number


def test_keys_derived_from_an_old_secret_work_until_that_secret_is_removed() -> None:
    harness, access = secure_node()
    callers = [
        access.log_in(name, key_of(SECRET, *parse_key_name(name)), "")
        for name in ("reader.1", OWNER)
    ]
    access.renew((b"new", SECRET), b"new")
    for caller in callers * 2:
        assert permission_errors(harness, access, caller, GET) == []
        access.note_client(caller, "")
    assert harness.env.events == ["old_key"] * 2, "both keys depend on the old secret"
    harness.advance(60_000_000)
    access.note_client(Caller("reader", 1), "")
    assert harness.env.events.count("old_key") == 3
    assert access.log_in("reader.1", key_of(SECRET, "reader", 1), "")
    assert access.log_in("reader.1", key_of(b"old", "reader", 1), "") is None
    access.renew((b"new",), b"new")
    assert access.log_in("reader.1", key_of(SECRET, "reader", 1), "") is None
    assert access.log_in("reader.1", key_of(b"new", "reader", 1), "")
    for caller in callers:
        [text] = permission_errors(harness, access, caller, GET)
        assert "was revoked" in text


def test_authorization_passes_truncated_frame_on_to_the_node() -> None:
    harness, access = secure_node()
    truncated = GET[LENGTH_BYTES : LENGTH_BYTES + 4]
    assert access.allowed(harness.client, Caller("nobody", 1), [truncated]) == [truncated]


@pytest.mark.parametrize("certificate", [b"", b"this node"])
def test_proof_of_a_key_counts_only_if_it_is_bound_to_a_certificate(certificate: bytes) -> None:
    _, access = secure_node()
    proof = proof_of(key_of(SECRET, "reader", 1), certificate)
    assert bool(access.log_in("reader.1", "", "", proof, certificate)) == bool(certificate)
