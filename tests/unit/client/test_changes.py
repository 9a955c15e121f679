"""Consumers of the change feed of an atomic table."""

from itertools import count, islice

import pytest

import kvorum
from kvorum.testing import Cluster

DAY = 86_400
NUMBERS = count()


def caught_up(seats: kvorum.Table[int], name: str) -> dict[str, list[int | None]]:
    """Consume the feed up to the present as consumer ``name``, and return the
    values of each key.
    """
    # There are enough marker keys to put some into every partition.
    marks = [f"{name} {next(NUMBERS)}" for _ in range(80)]
    seats.put_many((mark, 0) for mark in marks)
    told: dict[str, list[int | None]] = {}
    for change in seats.changes(name):
        told.setdefault(change.key, []).append(change.value)
        if change.key == "end" and not marks:
            # Requesting this change has saved the consumer's position after the markers.
            return told
        if change.key in marks:
            marks.remove(change.key)
            if not marks:
                seats.put("end", next(NUMBERS))
    raise AssertionError("the stream has ended")


def test_a_program_goes_on_where_the_last_one_of_its_name_was() -> None:
    with Cluster(4) as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats", values=kvorum.JSON)
        seats.put("12A", -1)
        assert caught_up(seats, "billing")["12A"] == [-1]
        for number, struck in enumerate("abcd"):
            cluster.kill(struck)
            there = cluster.client("abcd"[number - 1]).table("seats", values=kvorum.JSON)
            there.put("12A", number)
            there.put("12B", number)
            there.delete("12B")
            cluster.start(struck)
        told = caught_up(seats, "billing")
        assert told["12A"] == [0, 1, 2, 3]
        assert told["12B"] == [0, None, 1, None, 2, None, 3, None]
        assert caught_up(seats, "post")["12A"] == [-1, 0, 1, 2, 3], "a new one begins with all"


def test_who_comes_too_late_is_told_so() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats", values=kvorum.JSON)
        seats.put("12A", 0)
        caught_up(seats, "billing")
        for number in range(3):
            seats.put("12A", number)
        cluster.later(DAY + 3600)
        cluster.sleep(150)  # Wait until the puts can no longer be retried.
        with pytest.raises(kvorum.BadRequest, match="kept for a day"):
            list(islice(seats.changes("billing"), 3))
        client.table("kvorum.consumers").delete("seats/billing")
        assert "12A" not in caught_up(seats, "billing"), "it begins with what there is"


def test_a_value_that_expires_is_a_change_though_nobody_asks_for_it() -> None:
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("locks", resolution="atomic")
        locks = client.table("locks", values=kvorum.TEXT)
        first = locks.put("job", "ann", if_absent=True, ttl_seconds=30)
        with pytest.raises(kvorum.Conflict) as refused:
            locks.put("job", "ben", if_absent=True)
        assert refused.value.found.value == "ann"
        cluster.later(40)
        ended = list(islice(locks.changes("billing"), 2))
        assert [(each.value, each.expired) for each in ended] == [("ann", False), (None, True)]
        second = locks.put("job", "ben", if_absent=True)
        assert first.index < ended[1].index < second.index


def test_who_has_lost_a_lock_cannot_prolong_that_of_the_next_one() -> None:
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
        held = client.table("default").set("job", b"ann")
        with pytest.raises(kvorum.BadRequest, match="atomic"):
            client.table("default").touch("job", 30, context=held.context)


def test_only_atomic_tables_keep_their_changes() -> None:
    with Cluster(1), kvorum.connect() as client, pytest.raises(kvorum.BadRequest, match="atomic"):
        next(client.table("default").changes())


@pytest.mark.parametrize("ahead", [False, True], ids=["below", "beyond"])
def test_a_place_of_another_cluster_is_refused_until_the_program_begins_anew(ahead: bool) -> None:
    """The position's log indexes are older than this cluster's, or newer because of
    a fast clock.
    """
    with Cluster() as cluster, kvorum.connect() as client:
        client.create_table("seats", resolution="atomic")
        cluster.later(3600 * ahead)
        assert caught_up(client.table("seats", values=kvorum.JSON), "billing")
        place = client.table("kvorum.consumers").get("seats/billing").value
    assert place is not None
    with Cluster() as cluster, kvorum.connect() as client:
        cluster.later(3600 * (not ahead))
        client.create_table("seats", resolution="atomic")
        client.create_table("consumers")
        client.table("consumers").set("seats/billing", place)
        seats = client.table("seats", values=kvorum.JSON)
        seats.put_many((str(number), number) for number in range(80))
        for _ in range(2):
            advice = r"(no longer available|cannot continue).*kvorum delete seats/billing"
            with pytest.raises(kvorum.BadRequest, match=advice):
                next(seats.changes("billing"))
        told = {
            change.key: change.value for change in islice(seats.changes("billing", anew=True), 80)
        }
        assert told == {str(number): number for number in range(80)}
        seats.put("12A", 0)
        assert "12A" in caught_up(seats, "billing")
