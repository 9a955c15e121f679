"""Runs ``tests.support.session_comparison`` on the current backends, and on those of 0.6.0."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.release_order import release_named
from tests.compatibility.sources import extract_source
from tests.support.seeds import FIRST_FIXED_SEED, first_seed
from tests.support.session_comparison.verdict import Reason

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = "tests.support.session_comparison"
# Runs a module. If ``BACKENDS`` is set, that folder provides the package ``kvorum.sessions``.
PROGRAM = """
import os, runpy, sys, kvorum
if "BACKENDS" in os.environ:
    kvorum.__path__.insert(0, os.environ["BACKENDS"])
runpy.run_module(sys.argv.pop(1), run_name="__main__")
"""
# For each fault of 0.6.0, a pattern for the report of a sequence that shows it.
FAULTS = {
    "flask": {
        "double click": r"(login \w+); \1;.*\n +own: .*\[200, 200\].*\n +kvorum: .*\[200, 400\]",
        "no login for a minute": r"cannot log in afterwards: .*\[200, 400, 200\]",
    },
    "django": {
        "status 400": r"ended elsewhere\n.*\n +own: .*\[200\].*\n +kvorum: .*\[400\]",
        "former user": r"adopt\n +own: .*'user': 'cleo'.*\n +kvorum: .*'user': '(ann|ben)'",
    },
}


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    folder = tmp_path_factory.mktemp("source")
    extract_source(release_named("0.6.0"), folder)
    backends = tmp_path_factory.mktemp("backends")
    for name in ("sessions", "overrides.py"):  # The backends import the latter from its old path.
        (folder / "kvorum" / name).rename(backends / name)
    return {"BACKENDS": str(backends)}


def run(*arguments, status=0, **variables):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, *arguments],
        cwd=ROOT,
        env=os.environ | variables,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.returncode == status, done.stdout
    return done.stdout


@pytest.mark.long
@pytest.mark.parametrize(("framework", "seeds"), [("flask", 300), ("django", 150)])
def test_sessions_are_not_worse_than_those_of_the_framework(framework, seeds):
    counts = json.loads(run(PACKAGE, framework, f"--seed={first_seed()}", f"--seeds={seeds}"))
    assert counts["equal"] > 4 * seeds


@pytest.mark.long
@pytest.mark.parametrize("framework", FAULTS)
def test_comparison_finds_the_faults_of_an_earlier_release(released, framework):
    options = (f"--seed={FIRST_FIXED_SEED}", "--seeds=150")
    report = run(PACKAGE, framework, *options, status=1, **released)
    assert [name for name, text in FAULTS[framework].items() if not re.search(text, report)] == []


@pytest.mark.long
def test_no_request_makes_more_round_trips_than_in_an_earlier_release(released):
    now, then = (json.loads(run(f"{PACKAGE}.round_trips", **each)) for each in ({}, released))
    assert {name: (then[name], now[name]) for name in then if now[name] > then[name]} == {}
    assert sum(now.values()) > len(now)


@pytest.mark.parametrize("reason", Reason)
def test_manual_names_each_allowed_difference(reason):
    manual = (ROOT / "docs/frameworks.md").read_text(encoding="utf-8")
    assert reason.value in " ".join(manual.split())
