"""Every stored plan guards something, and every probe is in use (``support/stored_plans``)."""

import re
from pathlib import Path

from kvorum.base import probes
from kvorum.base.probes import PROBES
from tests.support.stored_plans.files import PLANS, StoredPlan, mistake_files, regression_files
from tests.support.stored_plans.search import GENERATORS

SOURCE = Path(__file__).parents[2] / "src"


def text_of(folder):
    return "\n".join(file.read_text(encoding="utf-8") for file in folder.rglob("*.py"))


def test_each_probe_is_declared_once():
    """A second entry with the same name would silently replace the first."""
    declared = re.findall(r'^    "(\S+)": ', Path(probes.__file__).read_text("utf-8"), re.MULTILINE)
    assert declared == list(PROBES)


def test_each_probe_is_used_once_with_a_literal_name():
    uses = re.findall(r"^ +probe\((.*)\)$", text_of(SOURCE), re.MULTILINE)
    assert sorted(uses) == sorted(f'"{name}"' for name in PROBES)


def test_plans_name_exactly_the_declared_probes_and_a_known_generator():
    plans = [StoredPlan.read(file) for file in regression_files()]
    assert {stored.probe for stored in plans} == PROBES.keys()
    assert {stored.generator for stored in plans} <= GENERATORS.keys()


def test_each_plan_of_a_mistake_is_named_after_one():
    names = set(re.findall(r"^def (\w+)\(", text_of(PLANS.parent), re.MULTILINE))
    assert {file.stem.partition("-")[0] for file in mistake_files()} <= names
