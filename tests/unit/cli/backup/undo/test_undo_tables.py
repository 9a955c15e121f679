"""What ``kvorum undo`` does to each kind of native table, also under races and faults."""

import json
from random import Random

import pytest

import kvorum
from kvorum.backup.undo import reverter
from kvorum.client.ops.requests import Put
from tests.support.command_line import kvorum as run

KINDS = ("siblings", "lww", "atomic", "set", "map", "counter")


class Numbers:
    """The table ``t``, of any kind, with a number under each key."""

    def __init__(self, client, kind, **options):
        client.create_table("t", resolution=kind, **options)
        self.client, self.kind = client, kind
        self.table = client.table("t", values=kvorum.JSON)

    def write(self, key, number, **options):
        if self.kind == "counter":
            counter = self.client.counters("t")[key]
            counter.add(number - counter.read())
        elif self.kind == "set":
            elements = self.client.sets("t")[key]
            elements.change([number], elements.read() - {number}, **options)
        elif self.kind == "map":
            self.client.maps("t")[key].change({"n": number}, **options)
        else:
            self.table.set(key, number, **options)

    def read(self, key):
        values = self.table.get(key).values
        return sorted(value["n"] if self.kind == "map" else value for value in values)

    def all(self):
        return {key: self.read(key) for key, found in self.table.items() if found}


@pytest.fixture
def on_writes(monkeypatch):
    """Install ``hook(send, puts)`` in place of the next ``times`` batches of an undo's writes."""
    send = reverter.Reverter._send

    def install(hook, times=1):
        remaining = [hook] * times

        def intercept(self, requests):
            requests = list(requests)
            if remaining and requests and isinstance(requests[0], Put):
                return remaining.pop()(lambda puts: send(self, puts), requests)
            return send(self, requests)

        monkeypatch.setattr(reverter.Reverter, "_send", intercept)

    return install


@pytest.mark.parametrize("kind", KINDS)
def test_undo_with_conflicts_writes_only_if_told_to_skip_or_overwrite_them(kind, client, incident):
    numbers = Numbers(client, kind)
    for key in ("changed", "deleted", "again", "same", "later"):
        numbers.write(key, 1)
    before = numbers.all()
    with incident.period():
        for key in ("changed", "created", "again", "same", "created again"):
            numbers.write(key, 2)
        numbers.write("same", 1)
        numbers.table.delete("deleted")
    later = {"again": [3], "created again": [3], "later": [3]}
    for key in later:
        numbers.write(key, 3)
    damaged = numbers.all()
    reverted = {"changed": "restored", "deleted": "restored", "created": "deleted"}
    conflicts = {"again": "conflict", "created again": "conflict"}

    assert incident.undo("t", "--dry-run") == reverted | conflicts
    assert incident.run("-t", "t", "--yes").code == 1
    assert numbers.all() == damaged
    assert incident.undo("t", "--skip-conflicts") == reverted | conflicts
    assert numbers.all() == before | later
    repeated = dict.fromkeys(reverted, "already_reverted")
    assert incident.undo("t", "--overwrite") == repeated | dict.fromkeys(conflicts, "overwritten")
    assert numbers.all() == before | {"later": [3]}


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_undo_of_a_reaped_delete_can_itself_be_undone(kind, client, incident):
    numbers = Numbers(client, kind)
    numbers.write("k", 1)
    with incident.period():
        numbers.table.delete("k")
        wait_until_reaped(incident, numbers.table, "k")
    times = "--since", incident.since.isoformat(), "--until", incident.until.isoformat()
    with incident.period():
        assert incident.run("-t", "t", "--yes", *times).code == 0
    assert numbers.all() == {"k": [1]}
    assert incident.undo("t") == {"k": "deleted"}
    assert numbers.all() == {}


@pytest.mark.parametrize("kind", KINDS)
def test_consumer_that_skipped_existing_keys_receives_the_undo(kind, cluster, client, incident):
    numbers = Numbers(client, kind)
    numbers.write("k", 1)
    with incident.period():
        numbers.table.delete("k")

    def delivered():
        with numbers.table.follow("index", skip_existing=True, timeout_seconds=0.2) as changes:
            return [change.key for change in changes]

    assert delivered() == []
    cluster.sleep(1)
    incident.undo("t")
    assert delivered() == ["k"]


def test_siblings_return_with_their_content_types(client, incident):
    table = client.table("default")
    table.put("k", b"one", content_type="text/plain")
    table.put("k", b"\xff", context=None, content_type="image/png")
    with incident.period():
        table.set("k", b"bad")
    line, _ = incident.lines("-t", "default")
    assert line["before"] == [
        {"value": "one", "content_type": "text/plain"},
        {"value": {"base64": "/w=="}, "content_type": "image/png"},
    ]
    found = {(sibling.value, sibling.content_type) for sibling in table.get("k").siblings}
    assert found == {(b"one", "text/plain"), (b"\xff", "image/png")}


@pytest.mark.parametrize("kind", KINDS[:-1])
def test_values_get_back_their_expiry_times(kind, cluster, client, incident):
    def expiries(key):
        return [sibling.expiry for sibling in numbers.table.get(key).siblings]

    numbers = Numbers(client, kind)
    numbers.write("forever", 1)
    numbers.write("long", 1, ttl_seconds=9000)
    numbers.write("short", 1, ttl_seconds=100)
    numbers.write("untouched", 1, ttl_seconds=100)
    original = expiries("long")
    with incident.period():
        if kind in ("set", "map"):  # A write would keep their lifetimes.
            numbers.table.delete_many(["long", "short", "forever"])
        numbers.write("long", 2)
        numbers.write("short", 2)
        client.set_table("t", ttl_seconds=50)
        numbers.write("forever", 1)
    cluster.later(200)

    assert incident.undo("t") == {"forever": "restored", "long": "restored", "short": "deleted"}
    assert (expiries("long"), expiries("forever")) == (original, [0])
    cluster.later(200)
    assert numbers.all() == {"forever": [1], "long": [1]}
    assert set(incident.undo("t").values()) == {"already_reverted"}


@pytest.mark.parametrize(
    ("kind", "expected"),
    {
        "siblings": [1, 7],
        "lww": [7],
        "atomic": [7],
        "set": [1, 7],
        "map": [7],
        "counter": [6],
    }.items(),
)
def test_write_between_the_read_and_the_write_of_an_undo_survives(
    kind, expected, client, incident, on_writes
):
    def race(send, puts):
        numbers.write("k", 7)
        numbers.write("new", 7)
        return send(puts)

    numbers = Numbers(client, kind)
    numbers.write("k", 1)
    with incident.period():
        numbers.write("k", 2)
        numbers.write("new", 2)
    on_writes(race)
    result = incident.run("-t", "t", "--yes")
    is_conflict = kind == "atomic"
    assert (result.code, "2 in conflict" in result.out) == (int(is_conflict), is_conflict)
    assert numbers.all() == {"k": expected, "new": [5 if kind == "counter" else 7]}


@pytest.mark.parametrize("ttl_seconds", [0, 9000])
def test_concurrent_removal_of_an_undamaged_element_survives(
    ttl_seconds, client, incident, on_writes
):
    def race(send, puts):
        tags.discard("removed")
        return send(puts)

    client.create_table("t", resolution="set", ttl_seconds=ttl_seconds)
    tags = client.sets("t")["k"]
    tags.add("kept", "removed", "lost")
    with incident.period():
        tags.change(["bad"], ["lost"])
    on_writes(race)
    incident.undo("t")
    assert tags.read() == {"kept", "lost"}


@pytest.mark.parametrize("kind", KINDS)
def test_delayed_write_of_a_killed_undo_is_not_applied_twice(kind, client, incident, on_writes):
    def repeat_first(send, puts):
        assert incident.undo("t") == {"k": "restored"}
        return send(puts)

    numbers = Numbers(client, kind)
    numbers.write("k", 10)
    with incident.period():
        numbers.write("k", 15)
    on_writes(repeat_first)
    incident.undo("t")
    assert numbers.read("k") == [10]


@pytest.mark.parametrize("order", [1, -1])
def test_two_attempts_for_a_counter_count_once_in_either_order(order, client, incident, on_writes):
    attempts = []

    def hold_back(send, puts):
        attempts.extend(puts)
        if len(attempts) == 1:
            return [kvorum.Overloaded("delayed")]
        # The records differ first in the number that decides which attempt wins.
        ordered = sorted(attempts, key=lambda put: put.value)[::order]
        responses = [response for put in ordered for response in send([put])]
        assert [type(response) for response in responses] == [kvorum.Stored] * 2
        return responses[:1]

    numbers = Numbers(client, "counter")
    numbers.write("k", 10)
    with incident.period():
        numbers.write("k", 15)
    on_writes(hold_back, times=2)
    incident.undo("t")
    assert numbers.read("k") == [10]


def test_undo_and_a_concurrent_removal_can_empty_a_set_together(client, incident, on_writes):
    def race(send, puts):
        tags.discard("good")
        return send(puts)

    client.create_table("t", resolution="set")
    tags = client.sets("t")["k"]
    tags.add("good")
    with incident.period():
        tags.add("bad")
    on_writes(race)
    assert incident.undo("t") == {"k": "restored"}
    assert not client.table("t").get("k", r=3)


def test_counter_that_returns_to_its_damaged_total_is_not_reverted_again(client, incident):
    numbers = Numbers(client, "counter")
    numbers.write("k", 10)
    with incident.period():
        numbers.write("k", 11)
    incident.undo("t")
    numbers.write("k", 11)
    assert incident.undo("t", "--skip-conflicts") == {"k": "conflict"}
    assert numbers.read("k") == [11]
    for outcome in ("overwritten", "already_reverted"):
        assert incident.undo("t", "--overwrite") == {"k": outcome}
        assert numbers.read("k") == [10]


def test_counter_at_zero_equals_a_deleted_one(client, incident):
    numbers = Numbers(client, "counter")
    numbers.write("k", 5)
    numbers.write("k", 0)
    with incident.period():
        numbers.table.delete("k")
        numbers.write("k", 3)
    assert [incident.undo("t")["k"] for _ in range(2)] == ["restored", "already_reverted"]


def test_equal_siblings_are_counted(client, incident):
    table = client.table("default")
    for key, value in [("loaded", b"text"), ("cart", b"book"), ("cart", b"book"), ("cart", b"pen")]:
        table.put(key, value, context=None)
    with incident.period():
        table.put("loaded", b"text", context=None)
        table.set("cart", b"book")
    for outcome in ("restored", "already_reverted"):
        assert incident.undo("default") == {"loaded": outcome, "cart": outcome}
        assert table.get("loaded").value == b"text"
        assert sorted(table.get("cart").values) == [b"book", b"book", b"pen"]


def wait_until_reaped(incident, table, key):
    for _ in range(100):
        if not table.get(key).known:
            return
        incident.save()
    pytest.fail("the record is not reaped")


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_key_that_has_its_damaged_contents_again_is_a_conflict(kind, client, incident):
    numbers = Numbers(client, kind)
    for key in ("ann", "ben", "changed"):
        numbers.write(key, 1)
    with incident.period():
        numbers.table.delete_many(["ann", "ben"])
        numbers.write("changed", 2)
    for key in ("ann", "changed"):
        numbers.write(key, 3)
    numbers.write("changed", 2)
    numbers.table.delete("ann")
    wait_until_reaped(incident, numbers.table, "ann")
    outcomes = incident.undo("t", "--skip-conflicts")
    assert outcomes == {"ann": "conflict", "ben": "restored", "changed": "conflict"}
    numbers.table.delete("ben")
    assert set(incident.undo("t", "--skip-conflicts").values()) == {"conflict"}
    assert numbers.all() == {"changed": [2]}


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS[:-1])
def test_ignore_expiry_recovers_expired_values_but_not_deleted_ones(
    kind, cluster, client, incident
):
    def restore(name, *options):
        result = run("restore", str(incident.folder), "-t", "t", "--as", name, "--json", *options)
        document = json.loads(result.out)
        return {key for key, found in client.table(name).items() if found}, document

    numbers = Numbers(client, kind, ttl_seconds=100)
    numbers.write("in the base", 1)
    incident.save()
    for key in ("expired", "deleted"):
        numbers.write(key, 1)
    numbers.write("healthy", 1, ttl_seconds=9_000_000)
    incident.save()
    written = incident.service.reported.isoformat()
    numbers.table.delete("deleted")
    cluster.later(30 * 86_400)
    for key in ("expired", "in the base"):
        wait_until_reaped(incident, numbers.table, key)
    with incident.period():
        cluster.sleep(0.1)
    assert incident.undo("t") == {}
    keys, document = restore("plain", "--at", written)
    assert (keys, document["records"], document["expired"]) == ({b"healthy"}, 1, 3)
    assert restore("all", "--ignore-expiry")[0] == {b"healthy", b"expired", b"in the base"}
    assert client.tables()[0].ttl_seconds == 0
    assert incident.undo("t", "--ignore-expiry") == {
        "expired": "restored",
        "in the base": "restored",
    }
    cluster.later(9_000_000)
    assert numbers.all() == {"expired": [1], "in the base": [1]}


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "cluster", [{"nodes": 4, "seed": 1}, {"nodes": 3, "seed": 2}], indirect=True
)
def test_interrupted_undos_under_faults_revert_each_key_once(
    kind, cluster, client, incident, on_writes, monkeypatch
):
    random = Random(cluster.draw(8))

    def fail_in_flight(send, puts):
        cluster.start("abc", at_once=True)
        machine = cluster._machine(random.choice("abc"))
        fault = random.choice([machine.kill, machine.lose_power, machine.pause])
        cluster._world.schedule.after(random.randrange(1500), fault)
        if random.random() < 0.5:
            return send(puts)
        send(puts[: len(puts) // 2])
        raise KeyboardInterrupt

    numbers = Numbers(client, kind)
    for key in range(30):
        numbers.write(str(key), 1 + key)
    before = numbers.all()
    with incident.period():
        for key in range(40):
            numbers.write(str(key), 100)
        numbers.table.delete_many(map(str, range(10)))
    monkeypatch.setattr(reverter, "BATCH_KEYS", 8)
    on_writes(fail_in_flight, times=4)
    for _ in range(5):
        result = incident.run("-t", "t", "--yes")
        if "gap" in result.err:  # Two nodes have crashed within seconds.
            result = incident.run("-t", "t", "--yes", "--skip-conflicts")
        if result.code == 0:
            break
        cluster.start("abc", at_once=True)
    assert result.code == 0, result.err
    cluster.sleep(0.01)  # The last fault may still be scheduled.
    cluster.start("abc")
    assert numbers.all() == before


@pytest.mark.parametrize("cluster", [{"nodes": 1}, {"regions": ("eu", "us")}], indirect=True)
def test_undo_reaches_every_node_of_a_table_with_weak_reads(cluster, client, incident):
    numbers = Numbers(client, "counter", r=1)
    numbers.write("k", 1)
    with incident.period():
        numbers.write("k", 2)
    assert incident.undo("t") == {"k": "restored"}
    cluster.heal()
    for member in client.topology.members:
        assert cluster.client(member.name).counters("t")["k"].read() == 1


def test_undo_without_a_quorum_fails_and_can_be_finished_later(
    cluster, client, incident, on_writes
):
    def lose_quorum(send, puts):
        cluster.pause("bc", at_once=True)
        return send(puts)

    numbers = Numbers(client, "counter")
    numbers.write("k", 1)
    with incident.period():
        numbers.write("k", 5)
    on_writes(lose_quorum)
    assert incident.run("-t", "t", "--yes").code == 1
    cluster.start("bc", at_once=True)
    incident.undo("t")
    cluster.heal()
    assert numbers.read("k") == [1]


def test_table_that_is_created_again_during_an_undo_stays_empty(client, incident, on_writes):
    def recreate(send, puts):
        client.drop_table("t")
        client.create_table("t")
        return send(puts)

    numbers = Numbers(client, "siblings")
    numbers.write("k", 1)
    with incident.period():
        numbers.table.delete("k")
    on_writes(recreate)
    assert incident.run("-t", "t", "--yes").code == 1
    assert numbers.all() == {}
