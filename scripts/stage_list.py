"""The stages of the test suite, sorted by what they need. ``scripts/stages`` runs them.

Each test belongs to one stage. Only the golden frames and traces run on both builds.

CI runs every kind of simulation. It leaves to ``make test-all`` only repetitions, and tests that
wait in real time. ``tests/tidy/test_stages.py`` has the reason for each file that CI omits. Tests
with the marker ``speed`` belong to ``make test-speed`` alone.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto

from kvorum.base.operating_system import usable_cores


class Tier(Enum):
    """The first command that runs a stage. Each command but the last includes the earlier ones."""

    QUICK = auto()  # make test, which runs only the tests of ``quick_selection.py``
    CI = auto()  # .ci/run
    ALL = auto()  # make test-all
    SPEED = auto()  # make test-speed


@dataclass(frozen=True, slots=True)
class Stage:
    """One stage of the run: either tool commands, or paths below ``tests`` for pytest."""

    name: str
    tier: Tier = Tier.ALL
    commands: tuple[tuple[str, ...], ...] = ()
    folders: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()  # Files in those folders that belong to other stages.
    marks: str = ""  # A marker expression that selects the tests.
    pytest_options: tuple[str, ...] = ()
    hypothesis_profile: str = "default"
    # Whether pytest and the processes that it starts run the compiled build.
    compiled: bool = False
    # Whether the stage leaves a compiled build, for which the compiled stages wait.
    compiles: bool = False
    # Whether the stage runs beside the other stages. It must not depend on real time.
    background: bool = False
    # The module that takes pytest's arguments.
    runner: str = "pytest"


def stages_of(tier: Tier, stages: Iterable[Stage]) -> list[Stage]:
    """Return the stages that a tier's command runs, with that tier's options."""
    if tier is Tier.SPEED:
        return [stage for stage in stages if stage.tier is Tier.SPEED]
    return [_with_options(tier, stage) for stage in stages if stage.tier.value <= tier.value]


def _with_options(tier: Tier, stage: Stage) -> Stage:
    """Change only the options that matter to a stage, so that its pass counts for other tiers."""
    if tier is Tier.QUICK and stage.folders:
        options = (*stage.pytest_options, "-p", "scripts.quick_selection")
        stage = replace(stage, pytest_options=options)
    if tier is not Tier.ALL and stage.tier is Tier.QUICK and "property" in stage.folders:
        stage = replace(stage, hypothesis_profile="quick")
    return stage


CORES = usable_cores()
# Work stealing keeps a long test from holding up the tests that are queued behind it.
ALL_CORES = ("-n", str(CORES), "--dist", "worksteal")
# Tests with real processes often wait, so they get more workers than there are cores. The tests in
# one file share clusters, so they must run in the same worker. More than eight workers would
# compete for ports.
BY_FILE = ("-n", str(min(CORES + 1, 8)), "--dist", "loadfile")

IN_PROCESS = ("unit", "property", "golden", "scripts", "tidy", "portable")
ON_CLUSTERS = ("cluster", "conformance")
INSTALLATION = "compiled/test_installed.py"
SEEDS = ("simulation/test_seeds.py", "simulation/api/test_programs.py")
OTHER_PYTHONS = "compiled/test_other_pythons.py"
# The tests that run a benchmark on real processes for a period of real time.
_TIMED = "benchmarks_run everyday large_figures latency_figures ordinary_rates peers slow_disk"
BENCHMARK_RUNS = tuple(f"benchmarks/test_{one}.py" for one in f"{_TIMED} slow_link_figures".split())
SMOKE = "cluster/test_smoke.py"
TYPECHECK = ("python", "-m", "scripts.typecheck")
FULL_DISKS = "drill/test_full_disks.py"
MACHINES = "drill/test_machines.py"
DAMAGE = "drill/test_damage.py"
AGED_STORE = "drill/test_large_aged_store.py"
LONG_DRILLS = (FULL_DISKS, MACHINES, DAMAGE, AGED_STORE)
POD_SCENARIOS = "kubernetes/test_scenarios.py"
CONTROL_PLANE = "tests.support.kubernetes"

STAGES = (
    Stage(
        "lint",
        Tier.QUICK,
        commands=(
            ("ruff", "check", "--quiet", "."),
            ("ruff", "format", "--check", "--quiet", "."),
            ("lint-imports", "--no-cache"),
        ),
    ),
    Stage("unit", Tier.QUICK, folders=IN_PROCESS, marks="not long", pytest_options=ALL_CORES),
    Stage(
        "simulation",
        Tier.QUICK,
        folders=("simulation",),
        marks="not long",
        pytest_options=ALL_CORES,
        background=True,
    ),
    Stage("smoke", Tier.QUICK, folders=(SMOKE,)),
    Stage("install", Tier.CI, folders=(INSTALLATION,), compiles=True),
    Stage("types", Tier.CI, commands=((*TYPECHECK, "linux"),), background=True),
    # The scenarios that patch code, mostly to plant a mistake, which requires pure Python.
    Stage(
        "mistakes",
        Tier.CI,
        folders=("simulation",),
        ignored=SEEDS,
        marks="long and pure",
        pytest_options=ALL_CORES,
        background=True,
    ),
    Stage("golden", Tier.CI, folders=("golden", "scripts"), marks="not pure", compiled=True),
    Stage(
        "cluster",
        Tier.CI,
        folders=ON_CLUSTERS,
        ignored=(SMOKE,),
        marks="not long and not pure and not speed",
        pytest_options=BY_FILE,
        compiled=True,
    ),
    Stage(
        "compatibility",
        Tier.CI,
        folders=("compatibility",),
        marks="not pure",
        pytest_options=BY_FILE,
        compiled=True,
    ),
    Stage(
        "docs", Tier.CI, folders=("docs",), marks="not pure", pytest_options=BY_FILE, compiled=True
    ),
    # The tests that the compiled stages leave out, because they cannot run on that build.
    Stage(
        "pure",
        Tier.CI,
        folders=(*ON_CLUSTERS, "compatibility", "docs", "benchmarks"),
        ignored=(SMOKE,),
        marks="pure",
    ),
    Stage(
        "seeds",
        Tier.CI,
        folders=SEEDS,
        marks="long and not exhaustive",
        pytest_options=ALL_CORES,
        compiled=True,
        background=True,
    ),
    Stage(
        "costs",
        Tier.CI,
        commands=(("python", "-m", "tests.costs"),),
        compiled=True,
        background=True,
    ),
    Stage(
        "outages",
        Tier.CI,
        commands=(("python", "-m", "tests.outages"),),
        compiled=True,
        background=True,
    ),
    Stage(
        "machine-costs",
        Tier.CI,
        commands=(("python", "-m", "tests.costs", "--machines"),),
        compiled=True,
        background=True,
    ),
    Stage("platforms", commands=((*TYPECHECK, "darwin", "win32"),), background=True),
    Stage(
        "scenarios",
        Tier.CI,
        folders=("simulation",),
        ignored=SEEDS,
        marks="long and not pure",
        pytest_options=ALL_CORES,
        compiled=True,
        background=True,
    ),
    Stage("all-seeds", folders=SEEDS, marks="long and exhaustive", compiled=True, background=True),
    # A drill keeps all cores busy, so it has only one worker. Each long drill is a stage, so that
    # an interrupted run repeats little.
    Stage(
        "drill",
        folders=("drill",),
        ignored=LONG_DRILLS,
        marks="not speed",
        compiled=True,
    ),
    Stage("full-disks", folders=(FULL_DISKS,), compiled=True),
    Stage("machines", folders=(MACHINES,), compiled=True),
    Stage("damage", folders=(DAMAGE,), compiled=True),
    Stage("aged-store", folders=(AGED_STORE,), compiled=True),
    Stage(
        "processes",
        folders=ON_CLUSTERS,
        ignored=(SMOKE,),
        marks="long and not pure and not speed",
        pytest_options=BY_FILE,
        compiled=True,
    ),
    Stage(
        "figures",
        Tier.CI,
        folders=("benchmarks",),
        ignored=BENCHMARK_RUNS,
        marks="not pure",
        compiled=True,
    ),
    Stage(
        "benchmarks",
        folders=BENCHMARK_RUNS,
        marks="not pure",
        pytest_options=ALL_CORES,
        compiled=True,
    ),
    # These tests choose a build for each process that they start.
    Stage(
        "compiled",
        Tier.CI,
        folders=("compiled",),
        ignored=(INSTALLATION, OTHER_PYTHONS),
        pytest_options=BY_FILE,
    ),
    Stage("other-pythons", folders=(OTHER_PYTHONS,)),
    # These tests mostly wait, so they run side by side on one control plane.
    Stage(
        "kubernetes",
        folders=("kubernetes",),
        ignored=(POD_SCENARIOS,),
        pytest_options=("-n", "3", "--dist", "loadgroup"),
        compiled=True,
        runner=CONTROL_PLANE,
    ),
    Stage(
        "pod-scenarios",
        folders=(POD_SCENARIOS,),
        marks="not speed",
        compiled=True,
        runner=CONTROL_PLANE,
    ),
    Stage("slow", Tier.CI, folders=IN_PROCESS, marks="long", pytest_options=ALL_CORES),
    # These stages depend on the machine's speed, so each runs alone, with one worker.
    Stage(
        "timed-cluster",
        Tier.SPEED,
        folders=ON_CLUSTERS,
        ignored=(SMOKE,),
        marks="speed and not pure",
        compiled=True,
    ),
    Stage(
        "timed-drill",
        Tier.SPEED,
        folders=("drill",),
        ignored=LONG_DRILLS,
        marks="speed",
        compiled=True,
    ),
    Stage(
        "timed-kubernetes",
        Tier.SPEED,
        folders=(POD_SCENARIOS,),
        marks="speed",
        compiled=True,
        runner=CONTROL_PLANE,
    ),
    # The soak judges the growth of memory and CPU time per minute. The stage "processes" runs its
    # other checks.
    Stage(
        "soak",
        Tier.SPEED,
        commands=(("python", "-m", "tests.support.soak", "--seed=1"),),
        compiled=True,
    ),
)
