"""Where feeds, consumers and triggers start and stop, and what becomes of dead letters."""

import json
import threading
from contextlib import closing

import kvorum
from kvorum import triggers as python_triggers
from tests.support.api_model.calls.listings import text_of
from tests.support.api_model.calls.own_tables import expect, own_table, undisturbed_step
from tests.support.api_model.model.history import SECOND

IDLE_SECONDS = 0.5
LEASE_SECONDS = 1


def triggers_of(client):
    """Return ``kvorum.triggers``, or its counterpart in the client's interface."""
    return getattr(client, "triggers", python_triggers)


def _keys_of(changes):
    with changes:
        return sorted({text_of(change.key) for change in changes})


@undisturbed_step(("atomic",))
def resume_feed(c):
    table = own_table(c)
    table["a"] = 1

    def read(name, **options):
        return _keys_of(table.changes(name, timeout_seconds=IDLE_SECONDS, **options))

    expect("a new feed", read("first"), ["a"])
    table["b"] = 2
    expect("a resumed feed", read("first"), ["b"])
    expect("a feed of another name", read("second"), ["a", "b"])
    expect("a feed that starts again", read("first", anew=True), ["a", "b"])


@undisturbed_step(("atomic",))
def read_feed_from_now(c):
    table = own_table(c)
    table["earlier"] = 0
    # A feed "may not include the very latest writes" in its starting position.
    c.program.sleep(SECOND // 2)
    with table.changes(timeout_seconds=1) as changes:
        table.set("a", 1, sort_key="s")
        table.delete("a", sort_key="s")
        received = [(one.key, one.sort_key, one.value, one.deleted) for one in changes]
    expect("a feed without a name", received, [("a", "s", 1, False), ("a", "s", None, True)])


def _followed_table(c):
    """Create a table. Return its name, its object, and a function that writes a key."""
    table = own_table(c)
    if c.table.resolution != "set":
        return table.name, table, lambda key: table.set(key, 1)
    sets = c.client.sets(table.name, values=kvorum.JSON)
    return table.name, sets, lambda key: sets[key].add(1)


def _consumer_names(c, *table):
    return {(one.table, one.name) for one in c.client.consumers(*table)}


@undisturbed_step(("lww", "set"))
def resume_consumer(c):
    (name, table, write), (other_name, other, _) = _followed_table(c), _followed_table(c)
    write("a")

    def read(table, consumer, **options):
        return _keys_of(table.follow(consumer, timeout_seconds=IDLE_SECONDS, **options))

    expect("a consumer that skips existing keys", read(table, "one", skip_existing=True), [])
    write("b")
    expect("a resumed consumer", read(table, "one"), ["b"])
    expect("a consumer that starts again", read(table, "one", anew=True), ["a", "b"])
    expect("a consumer of an empty table", read(other, "two"), [])
    expect("the consumers of a table", _consumer_names(c, name), {(name, "one")})
    c.client.drop_consumer(name, "one")
    remaining = {one for one in _consumer_names(c) if one[0] in (name, other_name)}
    expect("the consumers after a drop", remaining, {(other_name, "two")})
    with c.expecting(kvorum.BadRequest, "a second drop of a consumer"):
        c.client.drop_consumer(name, "one")


@undisturbed_step(("lww", "set"))
def take_over_from_hung_worker(c):
    _, table, write = _followed_table(c)
    write("a")
    hung = table.follow("worker", lease_seconds=LEASE_SECONDS, timeout_seconds=IDLE_SECONDS)
    with closing(hung):
        next(hung)
        successor = table.follow("worker", lease_seconds=LEASE_SECONDS, timeout_seconds=3)
        expect("the change that a hung worker has not handled", _keys_of(successor), ["a"])


@undisturbed_step(("atomic", "lww"))
def commit_and_close(c):
    """After ``close``, the last change is delivered again, unless it was committed."""
    table, commits = own_table(c), c.choose("commits", (False, True))
    table["a"] = 1
    start = table.changes if c.is_atomic else table.follow
    changes = start("reader", timeout_seconds=IDLE_SECONDS)
    try:
        next(changes)
        if commits:
            changes.commit()
    finally:
        changes.close()
    expected = [] if commits else ["a"]
    expect("the next run", _keys_of(start("reader", timeout_seconds=IDLE_SECONDS)), expected)


def _run(c, table, handler, name="trigger", **options):
    return triggers_of(c.client).run_trigger(table, name, handler, until_idle=True, **options)


def _delivered(c, table, **options):
    keys = []
    result = _run(c, table, lambda change: keys.append((change.key, change.value)), **options)
    expect("the result of a trigger", (result.handled, result.dead_letters), (len(keys), 0))
    return sorted(keys)


@undisturbed_step(("atomic", "lww"))
def resume_trigger(c):
    table = own_table(c)
    table["a"] = 1
    expect("a trigger that skips existing keys", _delivered(c, table, skip_existing=True), [])
    table["b"] = 2
    expect("a resumed trigger", _delivered(c, table), [("b", 2)])
    expect("a trigger that starts again", _delivered(c, table, anew=True), [("a", 1), ("b", 2)])
    triggers_of(c.client).drop_trigger(c.client, table.name, "trigger")
    as_text = c.client.table(table.name, values=kvorum.TEXT)
    expect("a trigger after a drop", _delivered(c, as_text), [("a", "1"), ("b", "2")])


@undisturbed_step(("atomic", "lww"))
def trigger_with_batches(c):
    table, batches = own_table(c), []
    sort_keys = ["1", "2", "3", "4", "5"]
    table.set_many({("a", sort_key): int(sort_key) for sort_key in sort_keys})
    if c.choose("lambda", (False, True)):
        wanted = sort_keys[:3]
        patterns = [{"dynamodb": {"Keys": {"sort_key": {"S": [one]}}}} for one in wanted]
        options = {"format": "lambda", "filters": [json.dumps(patterns[0]), *patterns[1:]]}

        def handle(event, context):
            batches.append([one["dynamodb"]["Keys"]["sort_key"]["S"] for one in event["Records"]])
    else:
        wanted, options = sort_keys, {"batch": True}

        def handle(changes):
            batches.append([change.sort_key for change in changes])

    _run(c, table, handle, batch_size=2, **options)
    expect("the changes in batches", sorted(one for batch in batches for one in batch), wanted)
    expect("the largest batch", max(map(len, batches)), 2)


@undisturbed_step(("atomic", "lww"))
def stop_trigger(c):
    table, stop, handled = own_table(c), threading.Event(), []
    table.set_many({"a": 1, "b": 2})

    def handle(change):
        handled.append(change.key)
        stop.set()

    python_triggers.run_trigger(table, "trigger", handle, stop=stop)
    expect("the changes before a stop", len(handled), 1)
    rest = [key for key, _ in _delivered(c, table)]
    expect("the changes before and after a stop", sorted(handled + rest), ["a", "b"])


def _fail(change):
    raise RuntimeError("the handler has failed")


@undisturbed_step(("atomic", "lww"))
def retry_failing_change(c):
    table, times, seconds = own_table(c), [], 20
    table["a"] = 1

    def handle(change):
        times.append(c.now)
        _fail(change)

    expect("dead letters", _run(c, table, handle, retry_for_seconds=seconds).dead_letters, 1)
    expect("the period of the retries", (times[-1] - times[0]) // (seconds * SECOND), 1)


@undisturbed_step(("atomic", "lww"))
def wait_for_failing_change(c):
    table, attempts = own_table(c), []
    table["a"] = 1

    def handle(change):
        attempts.append(change.key)
        if len(attempts) <= 5:  # A dead letter would be stored after this many.
            _fail(change)

    result = _run(c, table, handle, on_failure="wait")
    expect("handled changes and dead letters", (result.handled, result.dead_letters), (1, 0))


@undisturbed_step(("atomic", "lww"))
def choose_dead_letters(c):
    table = own_table(c)
    table.set_many(dict.fromkeys("abcd", 1))
    expect("dead letters", _run(c, table, _fail).dead_letters, 4)
    letters = triggers_of(c.client).DeadLetters(c.client, table.name, "trigger")

    def ids():
        return {text_of(letter.event.key): letter.id for letter in letters.all()}

    id_of = ids()
    expect("a retry and a discard of no ids", (letters.retry([]), letters.discard([])), (0, 0))
    with c.expecting(kvorum.BadRequest, "a discard with an unknown id"):
        letters.discard([id_of["a"], "0" * 16])
    expect("the discarded letters", letters.discard([id_of["a"]]), 1)
    expect("the queued letters", letters.retry([id_of["b"]]), 1)
    expect("a retry of one letter", _delivered(c, table), [("b", 1)])
    expect("the remaining letters", sorted(ids()), ["c", "d"])
    if c.is_atomic:
        table["c"] = 2
        expect("a newer change", _delivered(c, table), [("c", 2)])
        expect("a retry of a superseded letter", letters.retry([id_of["c"]]), 0)
        expect("a forced retry", letters.retry([id_of["c"]], force=True), 1)
        expect("a forced delivery", _delivered(c, table), [("c", 1)])
    count = len(ids())
    expect("a retry of all letters", letters.retry(), count)
    expect("a discard of all letters", (letters.discard(), ids()), (count, {}))
