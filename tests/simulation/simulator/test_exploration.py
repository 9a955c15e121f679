"""``make sim`` reaches every kind of simulation, and its commands repeat the failures."""

import re
import shlex
from pathlib import Path

import pytest

from kvorum.cli.tools.simulate import VARIANTS
from kvorum.simulator import plans
from kvorum.simulator.simulation import World
from tests.support.accidents import __main__ as accidents
from tests.support.api_model import __main__ as api_model
from tests.support.command_line import kvorum
from tests.support.exploration import __main__ as exploration
from tests.support.exploration.workloads import WORKLOADS, rotation

PROGRAMS = {module.__package__: module for module in (accidents, api_model, exploration)}


def test_every_generator_of_plans_has_an_option_of_the_simulator():
    source = "".join(file.read_text() for file in Path(plans.__file__).parent.glob("*.py"))
    generators = re.findall(r"^def (draw_\w+)\(seed: int\) -> Plan:", source, flags=re.M)
    assert sorted(generators) == sorted(draw.__name__ for draw in VARIANTS.values())


def test_default_number_of_seeds_reaches_every_workload():
    assert {one.name for one in rotation(WORKLOADS)[: exploration.SEEDS]} == set(WORKLOADS)


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("name", ["default", "machines", "accidents", "api-model", "expiring"])
def test_printed_command_repeats_the_failure(name, monkeypatch, capfd):
    start = World.start

    def start_and_fail(world):
        start(world)
        world.fail(f"planted: {world.plan.seed} with {world.plan.members} nodes")

    monkeypatch.setattr(World, "start", start_and_fail)
    assert exploration.main(["--only", name, "--seeds", "1", "--from", "7"])
    output = capfd.readouterr().out
    failure = re.search(r"planted: .*", output)[0]
    program, *words = shlex.split(output.splitlines()[-1])
    if program == "kvorum":
        result = kvorum(*words)
        code, repeated = result.code, result.out
    else:
        monkeypatch.setattr("sys.argv", words[1:])
        code, repeated = PROGRAMS[words[1]].main(), capfd.readouterr().out
    assert code == 1
    assert failure in repeated
