"""A write with an unknown outcome never takes effect after its client's next write of the key."""

from collections.abc import Iterator

import pytest

import kvorum
from kvorum.client.core.doubtful_writes import DoubtfulWrites
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.testing import Cluster

pytestmark = pytest.mark.pure


class Delays:
    """Holds admitted requests back, as a node does that freezes before it has served them."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = cluster.client(timeout_seconds=1)
        self.client.create_table("seats", resolution="atomic")
        self.seats = self.client.table("seats")
        self.seats.set("k", b"1")
        self._held: list = []

    def leave_in_doubt(self, write) -> None:
        with pytest.MonkeyPatch.context() as patch:
            route = AtomicRequests.route

            def hold(requests, request):
                if request.put is None:
                    route(requests, request)
                else:
                    self._held.append((requests, request))

            patch.setattr(AtomicRequests, "route", hold)
            with pytest.raises(kvorum.OutcomeUnknown):
                write()

    def release(self) -> None:
        for process in self.cluster._world.running:
            for requests, request in self._held:
                if requests.env is process.node.env:
                    process.defer(lambda one=requests, other=request: one.route(other))
        self.cluster.sleep(1)

    def count(self, name: str) -> int:
        return sum(getattr(one.env.counters, name) for one in self.cluster._world.running)


@pytest.fixture
def delays() -> Iterator[Delays]:
    with Cluster() as cluster:
        yield Delays(cluster)


WRITES = {
    "put": lambda seats: seats.put("k", b"2"),
    "delete": lambda seats: seats.delete("k"),
    "add": lambda seats: seats.add("k", 1),
}


@pytest.mark.parametrize("kind", WRITES)
def test_delayed_write_is_refused_after_the_next_write(delays, kind):
    delays.leave_in_doubt(lambda: WRITES[kind](delays.seats))
    delays.seats.put("k", b"10")
    delays.release()
    assert delays.seats.get("k").value == b"10"


def test_delayed_write_would_win_without_its_cancellation(delays, monkeypatch):
    monkeypatch.setattr(DoubtfulWrites, "note", lambda *arguments: None)
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    delays.seats.put("k", b"10")
    delays.release()
    assert delays.seats.get("k").value == b"2"


def test_delayed_update_does_not_undo_a_later_delete(delays):
    delays.leave_in_doubt(lambda: delays.seats.update("new", lambda values: b"2"))
    delays.seats.delete("new")
    delays.release()
    assert delays.seats.get("new").values == ()


def test_all_writes_of_a_batch_are_canceled(delays):
    delays.leave_in_doubt(lambda: delays.seats.put_many([("k", b"2"), ("k", b"3"), ("k", b"4")]))
    delays.seats.put("k", b"10")
    delays.release()
    assert delays.seats.get("k").value == b"10"


def test_write_that_was_applied_in_time_stays_applied(delays):
    delays.leave_in_doubt(lambda: delays.seats.add("k", 1))
    delays.release()
    delays.seats.add("k", 10)
    assert delays.seats.get("k").value == b"12"


def test_cancellation_survives_a_change_of_the_leader(delays):
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    delays.seats.put("k", b"10")
    delays.cluster.kill("abc"[delays.client.explain("seats", "k").owners[0] - 1])
    delays.release()
    assert delays.seats.get("k").value == b"10"


def test_only_the_next_write_of_the_key_pays_for_a_cancellation(delays):
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    for key, cancellations in (("other", 0), ("k", 1), ("k", 1)):
        delays.seats.put(key, b"10")
        assert delays.count("puts_refused") == cancellations


def test_old_doubts_are_forgotten(delays):
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    delays.cluster.sleep(125)
    delays.seats.put("k", b"10")
    assert delays.count("puts_refused") == 0
    delays.release()
    assert delays.seats.get("k").value == b"10"


def test_next_write_is_refused_without_a_majority_and_succeeds_later(delays):
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    delays.cluster.kill("ab")
    with pytest.raises(kvorum.QuorumNotMet):
        delays.seats.put("k", b"9")
    delays.cluster.start("ab")
    delays.seats.put("k", b"10")
    delays.release()
    assert delays.seats.get("k").value == b"10"


def test_next_write_reaches_a_table_that_was_created_again(delays):
    delays.leave_in_doubt(lambda: delays.seats.put("k", b"2"))
    other = delays.cluster.client()
    other.drop_table("seats")
    other.create_table("seats")
    delays.seats.put("k", b"10")
    assert other.table("seats").get("k").values == (b"10",)
