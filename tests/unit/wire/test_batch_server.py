"""A sync ack names the last batch that is on disk, and no later one."""

from types import SimpleNamespace

import pytest

from kvorum.wire import batch_server
from kvorum.wire.batch_client import HEAD_BYTES, OK, WANTS_SYNC_ACK, pack_head, pack_put
from kvorum.wire.batch_server import BatchServer
from kvorum.wire.framing import BATCH, SYNC_ACK, pack_length

PUT = pack_put(bytes(33), bytes(32), 1, 0)


@pytest.mark.parametrize("numbers", [(1, 2, 3), (1, 0, 1)], ids=["rising", "wrapping around"])
def test_sync_ack_confirms_each_batch_once_its_position_is_on_disk(numbers, monkeypatch):
    monkeypatch.setattr(batch_server, "BATCH_NUMBER_MASK", max(numbers))
    positions = (100, 200, 300)
    handler = SimpleNamespace(
        durable=True, begin=lambda: None, on_put=lambda *_: OK, position=iter(positions).__next__
    )
    server = BatchServer(handler, large=False)
    for number in numbers:
        server.on_batch(pack_head(BATCH, WANTS_SYNC_ACK, 1, number) + PUT)
    for number, position in zip(numbers, positions, strict=True):
        assert server.take_sync_ack(position - 1) == b""
        ack = pack_length(HEAD_BYTES) + pack_head(SYNC_ACK, 0, 0, number)
        assert server.take_sync_ack(position) == ack
