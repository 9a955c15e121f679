"""Properties of simulated bottlenecks, and of the detection of slow transfers."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from kvorum.simulator.runtime.bottleneck import Bottleneck, SendBuffer
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.trace import Trace
from kvorum.wire.progress import PIECES_MIN, REPORT_INTERVAL_US, TransferWatch


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(1, 30_000)), min_size=1, max_size=12))
def test_bottleneck_delivers_each_connection_in_order_at_its_bandwidth(writes):
    schedule = Schedule(1, Trace())
    link = Bottleneck(schedule, 1_000_000)
    sent, packets = [b""] * 3, [[], [], []]
    buffers = [SendBuffer(link, lambda *packet, to=to: to.append(packet)) for to in packets]
    for number, (connection, size) in enumerate(writes):
        sent[connection] += bytes([number]) * size
        link.send(buffers[connection], bytes([number]) * size)
    schedule.run_until(link.drained_at)
    assert [b"".join(data for data, _ in each) for each in packets] == sent
    assert link.carried_bytes == sum(map(len, sent))
    assert max(at for each in packets for _, at in each) == 8 * link.carried_bytes


@given(st.lists(st.tuples(st.integers(0, 50_000), st.integers(0, 100_000)), max_size=50))
def test_pieces_of_a_frame_are_reported_regularly_but_not_more_often(reads):
    watch, now, reports = TransferWatch(), 0, []
    for count, (pause_us, size) in enumerate(reads, 1):
        now += pause_us
        if watch.on_read(size, 0, True, now):
            reports.append(now)
        assert (
            not reports
            if count < PIECES_MIN
            else now - max([reads[0][0], *reports]) < REPORT_INTERVAL_US
        )
    assert all(later - earlier >= REPORT_INTERVAL_US for earlier, later in pairwise(reports))
    assert not watch.on_read(1, 1, False, now + REPORT_INTERVAL_US)
    assert not watch.on_read(1, 0, True, now + 2 * REPORT_INTERVAL_US)
