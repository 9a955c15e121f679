"""Consumers of the change feed of an atomic table."""

from itertools import count, islice

import pytest

import kvorum
from kvorum.testing import Cluster

DAY = 86_400
NUMBERS = count()


def consume_changes(seats: kvorum.Table[int], name: str) -> dict[str, list[int | None]]:
    """Consume the feed up to the present as consumer ``name``, and return the
    values of each key.
    """
    # There are enough marker keys to put some into every partition.
    markers = [f"{name} {next(NUMBERS)}" for _ in range(80)]
    seats.put_many((marker, 0) for marker in markers)
    values_by_key: dict[str, list[int | None]] = {}
    for change in seats.changes(name):
        values_by_key.setdefault(change.key, []).append(change.value)
        if change.key == "end" and not markers:
            # Requesting this change has saved the consumer's position after the markers.
            return values_by_key
        if change.key in markers:
            markers.remove(change.key)
            if not markers:
                seats.put("end", next(NUMBERS))
    raise AssertionError("the stream has ended")


def test_named_consumer_resumes_from_its_saved_position() -> None:
    with Cluster(4) as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats", values=kvorum.JSON)
        seats.put("12A", -1)
        assert consume_changes(seats, "billing")["12A"] == [-1]
        for number, victim in enumerate("abcd"):
            cluster.kill(victim)
            table_at_survivor = cluster.client("abcd"[number - 1]).table(
                "seats", values=kvorum.JSON
            )
            table_at_survivor.put("12A", number)
            table_at_survivor.put("12B", number)
            table_at_survivor.delete("12B")
            cluster.start(victim)
        values_by_key = consume_changes(seats, "billing")
        assert values_by_key["12A"] == [0, 1, 2, 3]
        assert values_by_key["12B"] == [0, None, 1, None, 2, None, 3, None]
        assert consume_changes(seats, "post")["12A"] == [-1, 0, 1, 2, 3], (
            "a new one begins with all"
        )


@pytest.mark.long
def test_consumer_whose_changes_have_expired_gets_an_error() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats", values=kvorum.JSON)
        seats.put("12A", 0)
        consume_changes(seats, "billing")
        for number in range(3):
            seats.put("12A", number)
        cluster.later(DAY + 3600)
        cluster.sleep(150)  # Wait until the puts can no longer be retried.
        with pytest.raises(kvorum.BadRequest, match="kept for a day"):
            list(islice(seats.changes("billing"), 3))
        client.table("kvorum.consumers").delete("seats/billing")
        assert "12A" not in consume_changes(seats, "billing"), "it begins with what there is"


def test_expiry_appears_in_the_feed_without_a_read() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("locks", resolution="atomic")
        locks = client.table("locks", values=kvorum.TEXT)
        first = locks.put("job", "ann", if_absent=True, ttl_seconds=30)
        with pytest.raises(kvorum.Conflict) as refused:
            locks.put("job", "ben", if_absent=True)
        assert refused.value.found.value == "ann"
        cluster.later(40)
        changes = list(islice(locks.changes("billing"), 2))
        assert [(change.value, change.expired) for change in changes] == [
            ("ann", False),
            (None, True),
        ]
        second = locks.put("job", "ben", if_absent=True)
        assert first.index < changes[1].index < second.index


def test_former_lock_holder_cannot_extend_the_lock_of_the_next_holder() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("locks", resolution="atomic")
        locks = client.table("locks", values=kvorum.TEXT)
        first = locks.put("job", "ann", if_absent=True, ttl_seconds=30)
        cluster.later(20)
        longer = locks.touch("job", 30, context=first.context)
        assert longer
        cluster.later(20)
        with pytest.raises(kvorum.Conflict, match="already has a value"):
            locks.put("job", "ben", if_absent=True)
        cluster.later(20)
        second = locks.put("job", "ben", if_absent=True, ttl_seconds=30)
        with pytest.raises(kvorum.Conflict, match="has changed since it was read") as refused:
            locks.touch("job", 30, context=longer.context)
        assert refused.value.found.value == "ben"
        assert first.index < longer.index < second.index
        locks.delete("job", context=second.context)
        with pytest.raises(kvorum.Conflict, match="was deleted or has expired"):
            locks.touch("job", 30, context=second.context)
        stored = client.table("default").set("job", b"ann")
        with pytest.raises(kvorum.BadRequest, match="atomic"):
            client.table("default").touch("job", 30, context=stored.context)


def test_change_feed_requires_an_atomic_table() -> None:
    with Cluster(1), kvorum.connect() as client, pytest.raises(kvorum.BadRequest, match="atomic"):
        next(client.table("default").changes())


@pytest.mark.long
@pytest.mark.parametrize("ahead", [False, True], ids=["below", "beyond"])
def test_feed_position_from_another_cluster_is_rejected_until_it_is_reset(ahead: bool) -> None:
    """The position's log indexes are older than this cluster's, or newer because of
    a fast clock.
    """
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        cluster.later(3600 * ahead)
        assert consume_changes(client.table("seats", values=kvorum.JSON), "billing")
        position = client.table("kvorum.consumers").get("seats/billing").value
    assert position is not None
    with Cluster() as cluster, kvorum.connect() as client:
        cluster.later(3600 * (not ahead))
        client.create_table("seats", resolution="atomic")
        client.create_table("consumers")
        client.table("consumers").set("seats/billing", position)
        seats = client.table("seats", values=kvorum.JSON)
        seats.put_many((str(number), number) for number in range(80))
        for _ in range(2):
            advice = r"(no longer available|cannot continue).*kvorum delete seats/billing"
            with pytest.raises(kvorum.BadRequest, match=advice):
                next(seats.changes("billing"))
        values_by_key = {
            change.key: change.value for change in islice(seats.changes("billing", anew=True), 80)
        }
        assert values_by_key == {str(number): number for number in range(80)}
        seats.put("12A", 0)
        assert "12A" in consume_changes(seats, "billing")
