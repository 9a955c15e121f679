"""Tests writes and reads that span many TLS records."""

from random import Random
from types import SimpleNamespace

import pytest

from kvorum.client.net.tls import RECORD_BYTES, TlsStream
from kvorum.server.tls.certificates import new_cluster
from tests.unit.server.tls.test_certificates import security_of


@pytest.fixture
def streams(tmp_path):
    security = security_of(tmp_path, "a", new_cluster())
    client = TlsStream(security.contexts.outbound)
    server = TlsStream(security.contexts.native, accepted=True)
    server.receive(client.start())
    client.receive(server.take_output())
    return client, server


@pytest.mark.parametrize("size", [0, 1, RECORD_BYTES, RECORD_BYTES + 1, 5 * RECORD_BYTES])
def test_write_arrives_unchanged_after_the_pending_handshake_output(streams, size):
    client, server = streams
    data = Random(size).randbytes(size)
    assert server.receive(client.encrypt(data)) == data
    assert server.is_open


def test_large_write_does_not_enlarge_the_buffer_of_its_connection(streams):
    client, _ = streams
    buffer, sizes = client._outgoing, []

    def read():
        sizes.append(buffer.pending)
        return buffer.read()

    client._outgoing = SimpleNamespace(read=read)
    client.encrypt(bytes(100 * RECORD_BYTES))
    assert max(sizes) < 2 * RECORD_BYTES


def test_large_read_does_not_enlarge_the_buffer_of_its_connection(streams):
    client, server = streams
    buffer, sizes = server._incoming, []

    class WatchedBuffer:
        pending = property(lambda _: buffer.pending)

        def write(self, data):
            buffer.write(data)
            sizes.append(buffer.pending)

    server._incoming = WatchedBuffer()
    server.receive(client.encrypt(bytes(100 * RECORD_BYTES)))
    assert max(sizes) < 2 * RECORD_BYTES


def test_large_read_returns_the_data_before_the_end_of_the_stream(streams):
    client, server = streams
    data = Random(0).randbytes(3 * RECORD_BYTES)
    assert server.receive(client.encrypt(data) + client.end()) == data
    assert server.ended
