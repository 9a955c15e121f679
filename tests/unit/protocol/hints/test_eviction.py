"""Tests that a hint is evicted only if enough owners have its write, as durably as promised."""

import pytest

from kvorum.config import NodeConfig
from kvorum.model.records.merge import seen_of, update
from kvorum.model.records.record import first_record, lww_record
from kvorum.protocol.hints.eviction import SKIP_OWNER_US, is_covered, version_metadata
from kvorum.wire.batch_client import OK, OVERLOADED
from kvorum.wire.messages.handoff import CoverageQuery, CoverageResponse
from tests.support.fakes import recording
from tests.support.fakes.hints import Keeper
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.records import BOOK, dot, value

ROOM = NodeConfig(hint_bytes_max=1_000, hint_bytes_per_peer_max=1_000)
MISSING, HELD, ON_DISK = range(3)
LOOK = 1_000_000


def record_of_bytes(size: int, actor: int = 8) -> bytes:
    return first_record(value(dot(actor, 1), b"x" * size))


LONG = record_of_bytes(300)


class Story(Keeper):
    """A node with hints of 300 bytes each, and a limit of 1,000 bytes for all hints."""

    def __init__(
        self, hints: int = 2, w: int = 2, disks: int = 1, config: NodeConfig = ROOM
    ) -> None:
        super().__init__(hints, LONG, w, disks, config=config)

    def crowd(self) -> None:
        """Try to store another hint, which is refused for lack of space."""
        name = self.owned_keys(len(self.hinted) + 2, owned=False)[-1]
        assert self.keep(name, record_of_bytes(600), w=2, disks=1) == OVERLOADED

    def questions(self) -> dict[int, CoverageQuery]:
        asked = {to: m for to, m in self.env.sent if isinstance(m, CoverageQuery)}
        self.env.sent = [each for each in self.env.sent if not isinstance(each[1], CoverageQuery)]
        return asked

    def ask(self) -> dict[int, CoverageQuery]:
        """Return the eviction queries by member, waiting for one check interval if
        there are none.
        """
        asked = self.questions()
        if not asked:
            self.advance(LOOK)
            asked = self.questions()
        return asked

    def answer(self, member: int, query: CoverageQuery, *states: int) -> None:
        assert self.node.on_control(member, CoverageResponse(query.number, bytes(states))) is None


@pytest.mark.parametrize(
    ("w", "disks", "states", "goes"),
    [
        (1, 1, (MISSING, ON_DISK, MISSING), True),
        (1, 1, (MISSING, HELD, HELD), False),
        (2, 1, (MISSING, HELD, ON_DISK), True),
        (2, 2, (MISSING, HELD, ON_DISK), False),
        (2, 0, (MISSING, HELD, HELD), True),
        (2, 1, (MISSING, MISSING, ON_DISK), False),
        (3, 1, (MISSING, ON_DISK, ON_DISK), False),
        (3, 3, (ON_DISK, ON_DISK, ON_DISK), True),
    ],
)
def test_it_takes_the_number_and_durability_that_the_hint_carries(
    w: int, disks: int, states: tuple[int, ...], goes: bool
) -> None:
    story = Story(hints=1, w=w, disks=disks)
    story.crowd()
    asked = story.ask()
    for member, state in zip((2, 3, 4), states, strict=True):
        story.answer(member, asked[member], state)
    assert (story.hints.count == 0) is goes


def test_who_does_not_answer_is_waited_for_only_so_long_and_covers_nothing() -> None:
    story = Story()
    story.crowd()
    asked = story.ask()
    story.answer(3, asked[3], ON_DISK, ON_DISK)
    story.advance(2 * LOOK)
    assert story.hints.count == 2
    later = story.questions()
    assert later == {}, "nothing could go; a pause follows"
    story.answer(4, asked[4], ON_DISK, ON_DISK)
    assert story.hints.count == 2, "an answer to an old question"


def test_where_the_hints_of_one_owner_must_stay_those_of_others_may_go() -> None:
    """Only this node has the writes hinted for one owner, but the other hint is replicated."""
    story = Story(hints=1)
    first, other = story.owned_keys(2, owned=False)
    assert story.keep(other, record_of_bytes(20), owner=3, w=2, disks=1) == OK
    story.crowd()
    for name, state in ((first, MISSING), (other, ON_DISK)):
        for member, query in story.ask().items():
            assert query.keys == [story.key(name)]
            story.answer(member, query, state)
    assert story.hints.count == 1
    assert not story.hints.holds(story.key(other))


def test_a_hint_that_has_grown_since_is_kept() -> None:
    story = Story(hints=1)
    story.crowd()
    asked = story.ask()
    story.keep(story.hinted[0], record=record_of_bytes(10, actor=9))
    for member in (2, 3, 4):
        story.answer(member, asked[member], ON_DISK)
    assert story.hints.count == 1


def test_a_nearly_full_room_for_one_owner_is_enough_to_begin() -> None:
    """Otherwise the next hint for this owner would be refused although total space is plentiful."""
    roomy = NodeConfig(hint_bytes_max=100_000, hint_bytes_per_peer_max=1_000)
    story = Story(hints=2, config=roomy)
    assert story.node.hints.bytes * 8 < roomy.hint_bytes_max
    assert sorted(story.ask()) == [2, 3, 4]
    assert Story(hints=1, config=roomy).ask() == {}


def test_where_no_owner_can_be_asked_nothing_is_shed_and_it_is_tried_again() -> None:
    story = Story()
    story.env.unreachable.update({2: None, 3: None, 4: None})
    story.crowd()
    story.advance(2 * LOOK)
    assert story.questions() == {}
    assert story.hints.count == 2
    story.env.unreachable.clear()
    asked = story.questions()
    for _ in range(4 * SKIP_OWNER_US // LOOK):
        if not asked:
            story.advance(LOOK // 4)
            asked = story.questions()
    assert sorted(asked) == [2, 3, 4]
    for member, query in asked.items():
        story.answer(member, query, ON_DISK, ON_DISK)
    assert story.hints.count == 0


# The owner's side of an eviction query.


@pytest.mark.parametrize("durable", [True, False])
def test_an_owner_answers_once_what_it_holds_is_on_its_disk_if_it_has_one(durable: bool) -> None:
    owner = OneNode(durable=durable).connect()
    query = CoverageQuery(7, [owner.hold()], [version_metadata(BOOK)])
    answer = CoverageResponse(7, bytes((ON_DISK if durable else HELD,)))
    if durable:
        assert owner.node.on_control(2, query) is None
        assert (2, answer) not in owner.env.sent
        owner.sync()
        assert (2, answer) in owner.env.sent
    assert owner.node.on_control(2, query) == answer


def test_a_claim_says_as_much_as_its_record() -> None:
    second = update(LONG, seen_of(LONG), value(dot(8, 2), b"more"))
    assert is_covered(version_metadata(LONG), second)
    assert not is_covered(version_metadata(second), LONG)
    assert len(version_metadata(LONG)) < 100
    early, late = (lww_record(value(dot(8, 1), b"v" * 50, clock=clock)) for clock in (3, 4))
    assert is_covered(version_metadata(early), late)
    assert is_covered(version_metadata(early), early)
    assert not is_covered(version_metadata(late), early)


def test_an_answer_to_the_start_before_is_not_taken_for_one_to_this_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An owner responds only after a disk sync, and the hint may have changed since the query."""
    before = Story()
    before.crowd()
    late = before.ask()
    monkeypatch.setattr(recording, "WALL", recording.WALL + 1_000)
    story = Story()
    story.crowd()
    asked = story.ask()
    for member in asked:
        story.answer(member, late[member], ON_DISK, ON_DISK)
    assert story.hints.count == 2
    for member in asked:
        story.answer(member, asked[member], ON_DISK, ON_DISK)
    assert story.hints.count == 0


def test_in_a_cluster_a_long_absence_leaves_room_for_new_hints() -> None:
    """A full hint store must evict hints rather than refuse healthy writes (Scylla #8863)."""
    cluster = Cluster(count=4, config=ROOM)
    one = cluster[1]
    keys = [
        key
        for key in (b"%d" % number for number in range(400))
        if 1 in one.owners_of(key) and 2 in one.owners_of(key)
    ][:30]
    cluster.stop(2)
    outcomes = []
    for key in keys:
        one.put(key=key, value=b"x" * 100, w=2, durability=1)
        cluster.settle()
        cluster.sync()
        cluster.advance(600_000)
        outcomes += one.client.outcomes()
    assert len(outcomes) == 30
    assert all(type(outcome).__name__ == "Stored" for _, outcome in outcomes)
    evict = sum(cluster[member].env.counters.hints_shed for member in (1, 3, 4))
    taken = sum(cluster[member].env.counters.hints_taken for member in (1, 3, 4))
    assert evict > 5
    assert taken > 10
    assert all(cluster[member].node.hints.bytes <= 1_000 for member in (1, 3, 4))
