"""Every exemption is a published limit or a known fault, and covers no more than its cause."""

import re
from collections.abc import Callable
from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.protocol.peers.confirmation import voters_of
from kvorum.simulator.exemptions import Exemption, ExemptionLog
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from tests.support.api_model.model.history import Call, Excuse, FaultPeriods, Outcome
from tests.support.api_model.model.register import Register, Write

ROOT = Path(__file__).parents[3]
KNOWN_FAULTS = [one for one in Exemption if one.kind == "known fault"]
FAULTS_SECTION = "limitations.md#known-faults"


def section(link: str) -> str:
    """Return the text under a heading of the manual, without links and line breaks."""
    page, anchor = link.split("#")
    # A comment in a code block looks like a heading.
    prose = re.sub(r"```.*?```", "", (ROOT / "docs" / page).read_text(encoding="utf-8"), flags=re.S)
    parts = re.split(r"^#+ (.*)$", prose, flags=re.M)
    anchors = [re.sub(r"[^\w -]", "", title).lower().replace(" ", "-") for title in parts[1::2]]
    text = parts[2::2][anchors.index(anchor)]
    return " ".join(re.sub(r"\[([^]]*)]\([^)]*\)", r"\1", text).split())


@pytest.mark.parametrize("exemption", Exemption)
def test_manual_states_the_limitation(exemption: Exemption) -> None:
    assert exemption.quotation
    assert exemption.quotation in section(exemption.link)


def mismatches(faults: list[Exemption], text_of: Callable[[str], str] = section) -> list[str]:
    """Return the faults that limitations.md lacks, and its known faults that have no entry.

    A fault that loses data is listed among the ways to lose data, not under "Known faults".
    """
    unlisted = [
        fault.name
        for fault in faults
        if not (fault.link.startswith("limitations.md#") and fault.quotation in text_of(fault.link))
    ]
    items = text_of(FAULTS_SECTION).split("- **")[1:]
    return unlisted + [item for item in items if not any(one.quotation in item for one in faults)]


def test_limitations_page_lists_exactly_the_known_faults() -> None:
    assert mismatches(KNOWN_FAULTS) == []


@pytest.mark.parametrize("fault", KNOWN_FAULTS)
def test_fault_that_the_limitations_page_omits_is_detected(fault: Exemption) -> None:
    def without_fault(link: str) -> str:
        items = section(link).split("- **")
        return "- **".join(item for item in items if fault.quotation not in item)

    assert mismatches(KNOWN_FAULTS, without_fault) == [fault.name]


def test_fault_that_only_another_page_mentions_is_detected() -> None:
    assert mismatches([*KNOWN_FAULTS, Exemption.CLOCK_JUMP]) == ["CLOCK_JUMP"]


def test_fixed_fault_that_the_limitations_page_still_lists_is_detected() -> None:
    fixed, *others = sorted(KNOWN_FAULTS, key=lambda fault: fault.link != FAULTS_SECTION)
    [item] = mismatches(others)
    assert fixed.quotation in item


def exemptions_used_in(file: Path) -> set[str]:
    """Return the names of the exemptions that a file can excuse something with, not only avoid."""
    text = "" if file.parent.name == "plans" else file.read_text(encoding="utf-8")
    return set(re.findall(r"(?<!avoid\()Exemption\.([A-Z_]+)", text))


def test_every_exemption_is_needed_by_some_checker() -> None:
    files = list((ROOT / "src" / "kvorum" / "simulator").rglob("*.py"))
    files += (ROOT / "tests" / "support").rglob("*.py")
    files += (ROOT / "tests" / "simulation" / "replication").rglob("*.py")
    files.append(ROOT / "tests" / "conformance" / "test_engine_faults.py")
    assert set().union(*map(exemptions_used_in, files)) == set(Exemption.__members__)


def test_api_model_names_only_existing_exemptions() -> None:
    for excuse in Excuse:
        assert Exemption[excuse.name].label == excuse.value


@pytest.mark.parametrize(
    ("is_lww", "read_at", "values", "expected"),
    [
        (False, 5, {2}, {}),
        (False, 5, {1, 2}, {"stale_read": 1}),
        (False, 60, {2}, {}),
        (False, 60, {1, 2}, {"duplicate_sibling": 1}),
        (True, 60, {2}, {}),
    ],
)
def test_api_model_counts_an_exemption_only_if_a_read_needs_it(is_lww, read_at, values, expected):
    """The value 2 replaces the value 1 during a fault."""
    faults, register = FaultPeriods([(0, 10 * SECOND)]), Register(is_lww)
    first, second, read = (Call(seconds * SECOND) for seconds in (1, 2, read_at))
    for call in (first, second, read):
        call.end(call.began + 1, Outcome.OK, faults)
    register.writes += [Write(first, 1, (), may_move=read_at > 10), Write(second, 2, {1})]
    assert not register.error(read, values)
    assert faults.exemptions == expected
    assert not is_lww or register.error(read, {1}), "the clocks of the model are exact"


def test_excused_keys_and_tables_are_not_fully_checked() -> None:
    log = ExemptionLog()
    log.keys.update(("a/1", "a/2", "b/1", "b/2"))
    assert not log.use(Exemption.FAILOVER.when(False), "a/2")
    assert log.use(Exemption.FAILOVER, "a/1")
    assert log.use(Exemption.FAILOVER, "b")
    assert (log.uses, log.fully_checked_keys) == ({"failover": 2}, 1)


@pytest.fixture
def world() -> World:
    world = World(Plan(1, 6, 3, 8, (TablePlan("default", 2, 2, Durability.ONE),)), Trace(False))
    world.schedule.run_until(SECOND)
    return world


@pytest.mark.parametrize("is_image", [True, False])
def test_rollback_excuses_only_the_later_history_of_its_partitions(
    world: World, is_image: bool
) -> None:
    machine = world.machines[1]
    machine.restore(machine.snapshot(is_image))
    for partition in range(8):
        expected = Exemption.ROLLED_BACK_VOTER.when(is_image and 1 in world.ring.owners(partition))
        assert world.data_loss.of_log(partition) is expected
        assert world.data_loss.of_log(partition, before=SECOND) is None


def test_one_lost_disk_and_one_corrupt_record_excuse_only_that_key(world: World) -> None:
    key = engine_key(world.ring.hash_key, bytes(8), b"k", b"")
    first, second, _ = (world.machines[one] for one in world.ring.owners_of_engine_key(key))
    first.wipe()
    assert world.data_loss.of_atomic_key(key) is None
    second.engine.commit([], [], [(second.place_of(key), b"record")])
    second.rot(key)
    assert world.data_loss.of_atomic_key(key) is Exemption.LOST_REPLICAS
    assert world.data_loss.of_atomic_key(key + b"sort key") is None


def test_table_may_be_lost_only_with_all_disks(world: World) -> None:
    for machine in world.machines.values():
        assert world.data_loss.of_table("carts") is None
        machine.wipe()
    assert world.data_loss.of_table("carts") is Exemption.LOST_METADATA


def test_slow_puts_are_counted_if_only_one_node_reaches_the_three_that_they_need() -> None:
    plan = Plan(1, 4, 3, 16, (TablePlan("default", 2, 3, Durability.ONE),), prompt=True)
    work = tuple(
        PlannedWork(2_100_000, 1, kind, "default", key, key)
        for key, kind in enumerate(["blind", "replace"] * 4)
    )
    plan = replace(
        plan, clients=1, keys=8, work=work, duration=5 * SECOND, client_timeout=5 * SECOND
    )
    uses = 0
    for stranded in combinations(range(1, 5), 3):
        cuts = [
            PlannedFault(SECOND, "cut_pair", *pair, 4 * SECOND)
            for pair in combinations(stranded, 2)
        ]
        result = run_plan(replace(plan, faults=tuple(cuts)))
        assert not result.failures
        uses += result.exemptions["expired_attempts"]
    assert uses


def test_table_may_be_denied_only_on_the_new_disks_of_most_voters(world: World) -> None:
    voters = [world.machines[one] for one in voters_of(world.ring.topology)]
    for machine in voters[: (len(voters) + 1) // 2]:
        assert world.data_loss.of_denial(voters[0]) is None
        machine.wipe()
    assert world.data_loss.of_denial(voters[0]) is Exemption.LOST_METADATA
    assert world.data_loss.of_denial(voters[-1]) is None
