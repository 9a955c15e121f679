"""Table-driven tests of puts and gets: which nodes are contacted, and when the response is sent.

Node a coordinates. It owns the key together with b and c, and d and e are the fallback nodes, in
that order. Each test case is a title followed by an indented script, whose steps are separated by
semicolons. A step is one of the following:

- A member's response, named by a key of ``ANSWERS``: ``ok b``, ``full c``.
- An event, such as a sync to disk (``disk b``), a disconnect (``lost b``) or a reconnect
  (``back b``).
- An assertion. For example, ``waits`` asserts that the client has no response yet.

An event or assertion ``x`` is implemented by the method ``Scene._x``.
"""

from struct import pack
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.model.cluster.topology import PartitionEntry, Topology
from kvorum.model.records.merge import encode, merge
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.batch_client import (
    HINT_BYTES,
    LATER,
    NO_RECORD_CATCHING_UP,
    NOT_ASSIGNED,
    NOT_READY,
    OK,
    OP_HINT,
    OP_PUT,
    OVERDUE,
    OVERLOADED,
    RECORD_CATCHING_UP,
    RECORD_DAMAGED,
    RECORD_INCOMPLETE,
    STALE_GENERATION,
    UNWRITABLE,
    unpack_hint,
)
from kvorum.wire.messages.handoff import HintNotice
from tests.support.fakes.recording import Answer, OneNode, a_record
from tests.support.members import next_epoch, some_members, some_topology, with_entry
from tests.support.records import dot, seen_of_dots, value

RECORDS = {
    "old": first_record(value(dot(7, 1), b"old")),
    "new": encode(seen_of_dots([dot(7, 1), dot(7, 2)]), {dot(7, 2): value(dot(7, 2), b"new")}),
    "beside": first_record(value(dot(8, 1), b"beside")),
}
RECORDS["beside+new"] = merge(RECORDS["beside"], RECORDS["new"])
ANSWERS: dict[str, Answer] = {
    "ok": OK, "none": OK, "later": LATER, "full": (UNWRITABLE, b"full"),
    "dropped": (NOT_ASSIGNED, b"the table has been dropped"), "starting": (NOT_READY, b""),
    "crowded": (OVERLOADED, b"no more hints fit here"), "damaged": (RECORD_DAMAGED, b"damaged"),
    "stale": (STALE_GENERATION, pack("<QQ", make_generation(2, 2), FIRST_GENERATION)),
    "garbage": a_record(RECORDS["new"][:-1]), "behind-none": NO_RECORD_CATCHING_UP,
    "empty": (RECORD_INCOMPLETE, b""),
    **{name: a_record(record) for name, record in RECORDS.items()},
    **{f"behind-{name}": (RECORD_CATCHING_UP, record) for name, record in RECORDS.items()},
}  # fmt: skip
DURABILITY = {"none": 0, "one": 1, "quorum": 2, "all": 3}


class Scene:
    """Runs a script against node a, and simulates the other four nodes."""

    def __init__(self, topology: Topology | None = None) -> None:
        self.harness = OneNode(count=5, topology=topology).connect()
        self.key = self.harness.owned_key()
        owners = [member for member in self.harness.owners_of(self.key) if member != 1]
        self.members = dict(
            zip("abcde", (1, *owners, *self.harness.fallbacks_of(self.key)), strict=True)
        )

    def play(self, row: str) -> None:
        for step in row.split("; "):
            verb, *words = step.split()
            if verb in ANSWERS:
                self.harness.answers(self.members[words[0]], ANSWERS[verb])
            else:
                getattr(self, f"_{verb}")(*words)

    def _options(self, words: tuple[str, ...]) -> dict[str, Any]:
        options = dict(word.split("=") for word in words)
        durability = DURABILITY[options.pop("durability", "none")]
        return {"durability": durability, **{name: int(number) for name, number in options.items()}}

    def _put(self, *words: str) -> None:
        self.harness.put(key=self.key, **{"w": 2, **self._options(words)})

    def _get(self, *words: str) -> None:
        """Send a get, and name the owners so that b is the one that was queried first."""
        options = {"r": 2, **self._options(words)}
        del options["durability"]
        self.harness.get(key=self.key, **options)
        members = self.members
        if self.harness.asked(members["c"]) and not self.harness.asked(members["b"]):
            members["b"], members["c"] = members["c"], members["b"]

    def _holds(self, name: str) -> None:
        """Store the named record on the coordinator."""
        self.harness.store.put(
            self.harness.key(self.key), encode_stored_record(NO_LOCAL_DOT, self.key, RECORDS[name])
        )

    def _behind(self) -> None:
        """Mark the coordinator as catching up, so that it may lack acknowledged writes."""
        self.harness.node.catch_up.await_all()

    def _wiped(self) -> None:
        """Mark the coordinator as having lost its data."""
        self.harness.node.catch_up.clear_complete_flags()

    def _hints(self, holder: str, owner: str) -> None:
        """Let a fallback node announce hints for an owner."""
        notice = HintNotice(b"a nonce ", 1, [self.members[owner]])
        self.harness.node.on_control(self.members[holder], notice)

    def _answered(self, record: str) -> None:
        """Let the one owner that was queried respond with a record. It becomes ``*``."""
        (member,) = [self.members[name] for name in "bc" if self.harness.asked(self.members[name])]
        self.members["*"] = member
        self.harness.answers(member, ANSWERS[record])

    def _disk(self, name: str) -> None:
        if name == "a":
            self.harness.sync()
        else:
            self.harness.marks(self.members[name])

    def _without(self, *names: str) -> None:
        for name in names:
            self.harness.end_turn()
            self.harness.disconnect(self.members[name])

    _lost = _without

    def _back(self, *names: str) -> None:
        self.harness.connect(*(self.members[name] for name in names))

    def _silent(self, name: str) -> None:
        """Let the member's adaptive timeout expire."""
        link = self.harness.env.links[self.members[name]]
        self.harness.end_turn()
        for batch in link.in_flight:
            batch.sent_at -= link.latency.timeout
        link.sweep(self.harness.env.now)

    def _owes(self, name: str) -> None:
        """Mark the member as overdue with earlier responses, although it may still be alive."""
        self.harness.env.links[self.members[name]].state = OVERDUE

    def _takes(self, name: str) -> None:
        """Let the member respond ``ok`` to all pending requests."""
        self.harness.accepts(self.members[name])

    def _forget(self) -> None:
        """Discard the responses that the client has received so far."""
        self.harness.client.take()

    def _pass(self, milliseconds: str) -> None:
        self.harness.advance(int(milliseconds.removesuffix("ms")) * 1_000)

    # Assertions.

    def _waits(self) -> None:
        assert self.harness.client.take() == []

    def _asks(self, *names: str) -> None:
        """Assert that each of these members has exactly one pending request."""
        assert [len(self.harness.asked(self.members[name])) for name in names] == [1] * len(names)

    def _idle(self, *names: str) -> None:
        """Assert that these members have no pending requests."""
        assert [self.harness.asked(self.members[name]) for name in names] == [[]] * len(names)

    def _here(self, name: str) -> None:
        """Assert that the coordinator stores the named record."""
        assert record_of(self.harness.store.get(self.harness.key(self.key)) or b"") == RECORDS[name]

    def _mends(self, name: str, record: str) -> None:
        """Assert that the member was sent the named record as a read repair."""
        (entry,) = self.harness.asked(self.members[name])
        assert (entry.op, record_of(entry.body)) == (OP_PUT, RECORDS[record])

    def _hint(self, name: str, owner: str) -> None:
        """Assert that the member was sent a hint for ``owner``."""
        (entry,) = self.harness.asked(self.members[name])
        assert (entry.op, unpack_hint(entry.body, 0)[0]) == (OP_HINT, self.members[owner])
        stored = self.harness.store.get(self.harness.key(self.key)) or b""
        assert record_of(entry.body[HINT_BYTES:]) == record_of(stored)

    def _stored(self, *acks: str) -> None:
        """Assert that the put succeeded with exactly these acks.

        ``b:disk`` also checks the durability level, and ``d*`` stands for a fallback node.
        """
        outcome = self.harness.client.stored()
        names = {member: name for name, member in self.members.items()}
        levels = {names[ack.member] + "*" * ack.fallback: ack.level for ack in outcome.acks}
        expected = dict((ack + ":").split(":")[:2] for ack in acks)
        assert {ack: expected.get(ack) and level for ack, level in levels.items()} == expected

    def _found(self, values: str, *words: str) -> None:
        """Assert the values that the get returned, the replicas that counted, and its flags."""
        outcome = self.harness.client.found()
        assert "+".join(sorted(map(bytes.decode, outcome.values))) == values.replace("nothing", "")
        assert {*outcome.replicas} == {self.members[name] for name in words if len(name) == 1}
        assert outcome.may_miss_acknowledged == ("may-miss" in words)
        assert outcome.fallback_read == ("fallback" in words)

    def _unknown(self, *words: str) -> None:
        outcome = self.harness.client.unknown()
        assert " ".join(words) in outcome.text

    def _refused(self, *words: str) -> None:
        outcome = self.harness.client.refused()
        assert " ".join(words) in outcome.text


PUTS = """
a put without durability succeeds at the second ack
    put; asks b c; waits; ok b; stored a:memory b:memory; ok c; waits
a put with w=1 succeeds locally and is still replicated
    put w=1; stored a; asks b c
durability=one is satisfied by the coordinator's disk
    put durability=one; ok b; waits; disk a; stored a:disk b:os
durability=one is satisfied by a peer's disk
    put durability=one; ok b; disk b; stored a:os b:disk; disk a; ok c; disk c; waits
durability=quorum waits until two of three replicas have synced
    put w=3 durability=quorum; ok b; ok c; disk a; waits; disk b; stored a b c
durability=all waits until all replicas have synced
    put w=3 durability=all; ok b; ok c; disk a; disk b; waits; disk c; stored a b c
the outcome is unknown as soon as w cannot be reached
    put sloppy=0; full b; waits; dropped c; unknown 1 of w=2 nodes have the write
a refusal after the response has no effect
    put; ok b; stored a b; full c; waits
a record in response to a put counts as a refusal
    put w=3 sloppy=0; new b; unknown
an owner that responds "later" is retried soon
    put w=3; ok c; later b; idle b; pass 20ms; asks b; ok b; stored a b c
an owner that disconnects before its ack is retried when it reconnects
    put w=3 sloppy=0; ok c; lost b; back b; asks b; ok b; stored a b c
after a reconnect, only owners that have not synced are retried
    put w=3 durability=all sloppy=0; ok b; ok c; disk c; disk a; lost b c; back b c; asks b; idle c;
        ok b; disk b; stored a b c
an owner that refuses after a reconnect cannot satisfy the durability
    put durability=quorum sloppy=0; ok b; full c; disk a; lost b; back b; waits; full b; unknown 2
        of w=2 nodes have the write, 1 of 2 on disk
the outcome is unknown at the deadline, and late acks are ignored
    put w=3 durability=quorum sloppy=0; ok b; disk a; pass 5100ms; unknown too few replicas
        responded in time (2 of w=3 nodes have the write, 1 of 2 on disk; ok c; disk c; waits
a record with an outdated reap generation is reread and resent
    put; stale b; asks b; ok b; stored a b
a retried put is not written again
    put counter=7; ok b; stored a b; put counter=7; stored a b
a retried put is resent to the owners that refused it
    put counter=7 sloppy=0; full b; full c; unknown; put counter=7 sloppy=0; ok b; stored a b
a retried put is sent to owners that reconnected after its deadline
    put counter=7 w=3 durability=all sloppy=0; disk a; ok c; lost b c; pass 5100ms; unknown; back b
        c; idle b c; put counter=7 w=3 durability=all sloppy=0; ok b; ok c; disk b; disk c; stored a
        b c
no fallback node is used while all owners respond
    put w=3; ok b; ok c; stored a b c; idle d e
a hint is sent immediately for an unavailable owner
    without c; put w=3; hint d c; idle e; ok b; ok d; stored a b d*
an overdue owner still counts if it responds
    put w=3; silent c; hint d c; ok c; ok b; stored a b c
an overdue fallback node is replaced by the next one
    without c; put w=3; silent d; hint e c; ok e; ok b; stored a b e*
a disconnected fallback node is replaced, and is retried when it reconnects
    without c; put w=3; lost d; hint e c; back d; hint d c; ok d; ok e; waits; ok b; stored
        a b d* e*
a fallback's ack does not complete the quorum while a second owner is about to respond
    without c; put; hint d c; ok d; waits; ok b; stored a b d*
a fallback's ack completes the quorum once the second owner is overdue
    without c; put; ok d; waits; silent b; stored a d*
a fallback's ack completes the quorum once the second owner has disconnected
    without c; put; ok d; waits; lost b; stored a d*
a fallback's ack completes the quorum if the second owner postpones the write
    without c; put; ok d; later b; waits; pass 20ms; stored a d*
two unavailable owners get separate fallback nodes
    without b c; put w=3; asks d e; ok d; waits; ok e; stored a d* e*
a hint is sent for an owner with a full disk
    put w=3; full c; hint d c
a hint is sent for an owner that is still starting
    put w=3; starting c; hint d c
no hint is sent for an owner that has dropped the table
    put w=3; dropped c; idle d
a hint is sent for an overdue owner even after the put has succeeded
    put; ok b; stored a b; silent c; hint d c; ok d; waits
the disk of a fallback node counts toward durability
    without b c; put durability=quorum; ok d; disk a; waits; disk d; stored a d*
a hint is sent for an owner that disconnects while its sync is still needed
    put durability=all; ok b; lost b; hint d b
no hint is sent for an owner that disconnects after its ack and the response
    put durability=one; ok b; disk a; stored a b; lost b; idle d
a put waits until a fallback node becomes available
    without d e; put w=3; ok b; lost c; waits; back e; hint e c; ok e; stored a b e*
the outcome is unknown as soon as all other nodes have refused
    put; full b; full c; full d; waits; full e; unknown
a fallback node that responds "later" is retried
    without c; put w=3; later d; pass 20ms; hint d c; lost d; hint e c
a retried put is resent to fallback nodes
    without c; put counter=7 w=3; lost d e; pass 6000ms; unknown; back d; put counter=7 w=3; hint d
        c
a retried put sends no second hint for the same owner
    without c; put counter=7 w=3; ok d; dropped b; pass 6000ms; unknown; put counter=7 w=3; idle d
        e; ok b; stored a b d*
a fallback node with a full hint store is also skipped by the next put
    without c; put; crowded d; hint e c; ok b; stored a b; ok e; put; idle d; hint e c
a put is refused if it needs a fallback node and all hint stores are full
    without b c e; put; hint d b; crowded d; put; hint d c; crowded d; forget; put; refused the
        fallback nodes have no space for more hints; put w=1; stored a
a fallback node that is full for one owner is still used for another
    without c e; put w=3; crowded d; lost b; back c; takes c; put w=3; hint d b; takes c; ok d;
        stored a c d*
an owner that is already overdue gets both the put and a hint
    owes c; put; asks c; hint d c
a put is refused before writing if too few nodes are available
    without b c d e; put; refused nothing was written; back e; put; asks e
a strict put neither uses nor counts fallback nodes
    without c; put w=3 sloppy=0; refused nothing was written; put sloppy=0; silent b; idle d e
the table's sloppy setting applies if the request has none
    without c; put w=3 sloppy=255; hint d c
"""

GETS = """
a get with r=2 reads the local replica and one other
    holds new; get; asks b; idle c; new b; found new a b
a get with r=1 reads only the local replica
    holds new; get r=1; found new a
a key that no replica has is not found
    get r=3; none b; none c; found nothing a b c
the newest record wins, and outdated replicas are repaired
    holds old; get r=3; new b; none c; found new a b c; idle b; mends c new; here new
an older record that arrives last does not change the result
    get r=3; new b; old c; found new a b c; here new; mends c new
concurrent records are merged, and all replicas are repaired
    get r=3; new b; beside c; found beside+new a b c; mends b beside+new; mends c beside+new; here
        beside+new
a slow owner causes a hedged read, and is repaired when it responds
    get; idle c; pass 50ms; asks c; new c; found new a c; old b; mends b new; waits
a repair with an outdated reap generation is reread and resent
    holds new; get r=3; none b; new c; found new a b c; mends b new; stale b; mends b new
a late response with the same record causes no repair
    get; pass 50ms; new c; found new a c; new b; idle b
a late response with a concurrent record is merged
    get; pass 50ms; new c; found new a c; beside b; mends b beside+new; here beside+new
an unresponsive owner is queried only once
    get r=3 sloppy=0; pass 2000ms; asks b c; refused 1 of r=3 responded
a refused get still uses late responses for read repair
    get r=3 sloppy=0; new b; pass 5100ms; refused; here new; old c; mends c new
a disconnected owner is replaced by the next owner
    holds new; get; lost b; none c; found new a c
a get is refused as soon as r cannot be reached
    get r=3 sloppy=0; none b; waits; damaged c; refused 2 of r=3 responded
a replica with a corrupt record is repaired
    holds new; get; damaged b; new c; found new a c; mends b new
a malformed record does not count toward r
    get; garbage b; waits; new c; found new a c
an owner that responds "later" is retried
    get; later b; waits; pass 10ms; asks b; idle c; new b; found new a b
an owner that responds "later" is not retried after the get has succeeded
    get; pass 50ms; new c; found new a c; later b; pass 10ms; idle b
a local replica that is catching up does not count toward r
    holds old; behind; get r=1; waits; asks b; idle c; new b; found new b; here new
the record of a local replica that is catching up is merged into the result
    holds new; behind; get; none b; waits; beside c; found beside+new b c; mends b beside+new; mends
        c beside+new
an isolated node that is catching up warns that it may miss writes
    holds old; behind; without b c d e; get r=1; found old a may-miss
a local replica that is catching up counts once no other owner can respond
    holds old; behind; get sloppy=0; new b; waits; lost c; found new a b may-miss
a get with r=n waits for the other owners before it counts a replica that is catching up
    holds old; behind; get r=3 sloppy=0; old b; waits; old c; found old a b c
an owner that is catching up does not count, and the next owner is queried
    holds old; get; idle c; behind-old b; waits; asks c; new c; found new a c; mends b new
the record of an owner that is catching up is merged into the result
    holds old; get; behind-beside b; new c; found beside+new a c; mends b beside+new; mends c
        beside+new
an owner that is catching up and has no record is repaired
    holds new; get; behind-none b; new c; found new a c; mends b new; idle c
a replica that is catching up counts if the last owner does not respond
    holds old; behind; without d e; get; new b; waits; pass 2000ms; found new a b may-miss
a record that was read before a reap round is discarded
    behind; get; asks b c; stale b; beside c; none b; waits; none c; found nothing b c
a record from before a reap round is also discarded if its owner was catching up
    behind; get; asks b c; stale b; behind-beside c; none b; waits; none c; found nothing b c
fallback nodes are queried only if owners that are catching up cannot complete the quorum
    holds old; without c; get; behind-new b; found new a b may-miss; idle d; takes b; get r=3; asks
        d; idle e; behind-new b; waits; asks e; none d; none e; found new a d e fallback
if all owners are catching up, they count and the response has a warning
    holds old; behind; get r=3; behind-beside b; waits; behind-new c; found beside+new a b c
        may-miss
an owner that is catching up substitutes for one that fails
    holds old; get sloppy=0; behind-new b; waits; damaged c; found new a b may-miss; mends c new
a get with r=n is refused if an owner is lost while the coordinator is catching up
    holds old; behind; get r=3 sloppy=0; old b; lost c; refused 2 of r=3 responded
a default get does not ask fallback nodes
    holds old; without b c; get sloppy=255; idle d e; pass 200ms; refused sloppy_reads
a default get counts an owner that has merely crashed, and warns if writes are not synced
    holds old; without c; get sloppy=255; behind-new b; found new a b may-miss
a default get does not count an owner with a new disk
    holds old; without c; get sloppy=255; empty b; pass 200ms; refused 1 of r=2 responded
a default get does not count the coordinator's own new disk
    wiped; without c; get sloppy=255; old b; pass 200ms; refused 1 of r=2 responded
owners with new disks count once all owners have responded
    wiped; get sloppy=255; empty b; waits; old c; found old a b c
a sloppy get counts an owner with a new disk
    holds old; without c; get; empty b; found old a b may-miss
a get reads the hints for a reachable owner before it reads the owners
    holds old; hints d b; get sloppy=255; asks d; idle b c e; new d; answered old; found new a *
a get does not wait for the hints of an owner that is down
    holds old; hints d c; without c; get sloppy=255; idle d; old b; found old a b
a get continues without a holder of hints that disconnects
    holds old; hints d b; get sloppy=255; lost d; answered old; found old a *
a get starts again if hints for an owner are announced before that owner responds
    holds old; get sloppy=255; hints d b; old b; waits; new d; answered old; found new a *
a get includes a hint that the coordinator has received while it asked the holder
    holds old; hints d a; get sloppy=255; holds new; none d; answered old; found new a *
no fallback node is queried if enough owners are available
    without c; get; asks b; none b; found nothing a b; idle d
a fallback node counts if owners are missing, and the response says so
    without b c; get; asks d; new d; found new a d fallback
a hint repairs owners but not other fallback nodes
    without b c; get r=3; new d; none e; found new a d e fallback; here new; idle d e
a fallback node with a corrupt hint does not count
    without b c; get; damaged d; asks e; none e; found nothing a e fallback
fallback nodes substitute for an overdue or disconnected owner
    without c; get; silent b; asks d; lost b; asks e; none e; found nothing a e fallback
a strict get queries only owners
    without b c; get sloppy=0; refused 1 of r=2 responded; idle d
a get is refused once no fallback node is left
    without b c e; get; waits; lost d; refused 1 of r=2 responded
"""


def rules(table: str) -> list[Any]:
    """Parse ``table`` into one pytest parameter per script, with the title as its id."""
    rows: dict[str, list[str]] = {}
    rule = ""
    for line in table.strip().splitlines():
        if line.startswith(" "):
            rows[rule] += line.split()
        else:
            rule = line
            rows[rule] = []
    return [pytest.param(" ".join(words), id=rule) for rule, words in rows.items()]


@pytest.mark.parametrize("row", rules(PUTS))
def test_put_coordinator_follows_the_replication_rules(row: str) -> None:
    Scene().play(row)


@pytest.mark.parametrize("row", rules(GETS))
def test_get_coordinator_follows_the_quorum_and_read_repair_rules(row: str) -> None:
    Scene().play(row)


def test_put_to_a_moving_partition_is_refused_if_its_future_owners_are_unavailable() -> None:
    scene = Scene()
    scene.play("without d e")
    harness, members = scene.harness, scene.members
    partition = harness.ring.partition_of_engine_key(harness.key(scene.key))
    moving = with_entry(
        harness.topology, partition, next_owners=(members["d"], members["e"], 1), fallbacks=()
    )
    harness.learn(moving, teller=members["b"])
    scene.play("put sloppy=0; refused the partition is moving")
    assert harness.store.get(harness.key(scene.key)) is None


def test_large_put_skips_a_fallback_node_that_has_no_connection_for_large_records() -> None:
    scene = Scene()
    scene.play("without c")
    harness, members = scene.harness, scene.members
    harness.env.large_links[members["d"]].close()
    harness.put(key=scene.key, value=b"x" * 100_000, w=3, durability=0)
    scene.play("idle d")
    harness.answers(members["b"], OK, large=True)
    harness.answers(members["e"], OK, large=True)
    scene.play("stored a b e*")


def scene_on(hosts: str, **assignment: tuple[int, ...]) -> Scene:
    """Return a scene in which the nodes a to e are on the machines named by the letters."""
    members = [
        replace(member, host=host) for member, host in zip(some_members(5), hosts, strict=True)
    ]
    entry = PartitionEntry((1, 2, 3), fallbacks=(4, 5))
    scene = Scene(replace(some_topology(5), members=tuple(members), partitions=(entry,) * 8))
    if assignment:
        topology = scene.harness.node.ring.topology
        partition = scene.harness.partition_of(scene.key)
        scene.harness.learn(with_entry(topology, partition, **assignment), teller=2)
    return scene


# The first word has the machines of the nodes a to e.
PUTS_ON_MACHINES = """
a machine that is cut off refuses a put
    xyzxy; without b c e; put; takes d; refused count only once; idle d
a machine that is cut off during a put does not acknowledge it
    xyzxy; put; lost b c e; idle d; pass 5100ms; unknown
a put with w=1 needs only one machine
    xyzxy; without b c e; put w=1; stored a
no hint is stored beside another owner
    xyzxy; without c; put; idle d e; ok b; stored a b
a fallback node on an owner's machine replaces that owner
    xyzxy; without b c; put; idle d; hint e b; ok e; stored a e*
a further machine is left to the owner that has no fallback node of its own
    xyzwy; without b c; put w=3; hint e b; hint d c; ok d; waits; ok e; stored a d* e*
two fallback nodes on one machine count once
    xyzww; without b c; put w=3; takes d; takes e; refused count only once
two owners on one machine count once
    xxyzz; put; ok b; waits; ok c; stored a b c
a fallback node can be the second machine
    xxyzz; without c; put; ok b; waits; ok d; stored a b d*
the outcome is unknown if the only other machine refuses
    xxyzz; put sloppy=0; ok b; full c; unknown count only once
two disks of one machine count once
    xxyzz; put durability=all; ok b; ok c; disk a; disk b; waits; disk c; stored a b c
a put needs no more machines than its owners span
    xxyzz; put w=3; ok b; ok c; stored a b c
owners that are all on one machine need no other
    xxxyz; put; ok b; stored a b
each node counts in a cluster on one host
    xxxxx; without b c; put w=3; ok d; ok e; stored a d* e*
"""
MACHINE_LINES = PUTS_ON_MACHINES.strip().splitlines()


@pytest.mark.parametrize("row", MACHINE_LINES[1::2], ids=MACHINE_LINES[::2])
def test_acks_of_one_machine_count_once(row: str) -> None:
    hosts, script = row.strip().split("; ", 1)
    scene_on(hosts).play(script)


def test_future_owner_on_the_coordinators_machine_does_not_stand_in_for_another_machine() -> None:
    scene = scene_on("xyzxy", next_owners=(4, 2, 3), fallbacks=(5,))
    scene.play("put; silent b; silent c; takes d; waits; takes c; stored a c d")


def test_machines_are_counted_again_after_a_node_has_changed_its_host() -> None:
    scene = scene_on("xyzvw")
    scene.play("put; ok b; stored a b; ok c")
    topology = scene.harness.node.ring.topology
    members = [replace(one, host="x") if one.id == 2 else one for one in topology.members]
    scene.harness.learn(next_epoch(topology, members=tuple(members)), teller=3)
    scene.play("put; takes b; waits; takes c; stored a b c")
