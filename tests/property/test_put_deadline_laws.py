"""The deadline that a node reads from a put is the one on which its client relies."""

from hypothesis import given
from hypothesis import strategies as st

from kvorum.client.core.node_connection import NodeConnection
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import make_put
from kvorum.wire.client_frames import PutRequest
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.put_deadlines import CODE_MAX, DEADLINE_MARGIN_US, code_at_most, lifetime_of

MINUTE = 60_000_000


@given(st.integers(lifetime_of(1), lifetime_of(CODE_MAX)))
def test_lifetime_is_rounded_down_to_the_nearest_code(lifetime):
    code = code_at_most(lifetime)
    assert lifetime_of(code) <= lifetime < lifetime_of(code + 1)


@given(
    st.lists(st.tuples(st.integers(0, MINUTE), st.integers(0, MINUTE)), min_size=1, max_size=3),
    st.integers(MINUTE, 1 << 55),
)
def test_every_attempt_has_the_exact_deadline_and_never_looks_younger(attempts, offset):
    connection = NodeConnection(Address("127.0.0.1", 1))
    connection.start_id, connection.clock_offset = b"start", offset
    put = make_put("default", "key", b"")
    put.sent_at = 0
    for pause, lifetime in attempts:
        put.sent_at += pause
        put.expire_after(lifetime, connection)
        received = PutRequest(put.frame(1, connection, 1)[LENGTH_BYTES:])
        deadline = received.first_sent + lifetime_of(received.lifetime) - offset
        assert deadline == put.harmless_at - DEADLINE_MARGIN_US
        assert received.first_sent - offset <= attempts[0][0]
