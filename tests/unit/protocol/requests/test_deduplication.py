"""Tests which put ids a coordinator remembers to detect retries, and for how long."""

from kvorum.protocol.requests.deduplication import SETTLED, SWEEP_SHIFT, SWEEP_STEPS, PutIds

RETRY_WINDOW_US = 60_000_000


def test_put_id_is_remembered_until_the_client_confirms_it():
    put_ids = PutIds(RETRY_WINDOW_US, 10)
    put = object()
    put_ids.add(b"client-a", 1, put, now=0)
    put_ids.add(b"client-a", 2, object(), now=1)

    assert put_ids.find(b"client-a", 1) is put
    assert put_ids.find(b"client-b", 1) is None
    assert put_ids.recall(b"client-a", 1, lowest_open=1) is put

    assert put_ids.recall(b"client-a", 1, lowest_open=2) is SETTLED
    assert put_ids.find(b"client-a", 1) is None
    assert put_ids.recall(b"client-a", 3, lowest_open=2) is None
    assert put_ids.count == 1


def test_deduplication_table_reports_when_it_is_full():
    put_ids = PutIds(RETRY_WINDOW_US, 2)
    put_ids.add(b"client-a", 1, object(), now=0)
    assert not put_ids.full
    put_ids.add(b"client-a", 2, object(), now=0)

    assert put_ids.full


def test_put_ids_and_their_client_are_forgotten_after_two_retry_windows():
    put_ids = PutIds(RETRY_WINDOW_US, 10)
    put_ids.add(b"client-a", 1, object(), now=0)
    put_ids.add(b"client-b", 1, object(), now=5)
    put_ids.recall(b"client-a", 2, lowest_open=1)
    put_ids.sweep(2 * RETRY_WINDOW_US - 1)
    assert put_ids.count == 2

    put_ids.sweep(2 * RETRY_WINDOW_US)

    assert put_ids.find(b"client-a", 1) is None
    assert put_ids.find(b"client-b", 1) is not None
    assert put_ids.count == 1
    assert put_ids.recall(b"client-a", 0, lowest_open=0) is None


def test_late_duplicate_of_a_confirmed_put_is_still_recognized():
    """A delayed duplicate may arrive here after the client has switched to another node."""
    put_ids = PutIds(RETRY_WINDOW_US, 10)
    put_ids.add(b"client-a", 41, object(), now=10)
    assert put_ids.recall(b"client-a", 43, lowest_open=42) is None
    put_ids.sweep(20)
    assert put_ids.count == 0
    assert put_ids.recall(b"client-a", 41, lowest_open=0) is SETTLED

    put_ids.sweep(2 * RETRY_WINDOW_US + 10)

    assert put_ids.recall(b"client-a", 41, lowest_open=0) is None


def test_deduplication_table_cleanup_speeds_up_as_the_table_grows():
    put_ids = PutIds(RETRY_WINDOW_US, 1 << 20)
    many = 2 * SWEEP_STEPS << SWEEP_SHIFT
    for counter in range(many):
        put_ids.add(b"client-a", counter, SETTLED, now=0)
    put_ids.sweep(2 * RETRY_WINDOW_US)
    assert many - put_ids.count > 3 * SWEEP_STEPS // 2
