"""Marks the simulations that run a stored plan, and those that patch code.

The latter must stay off the compiled build, which may ignore a patch.
"""

import os
import re
from functools import cache
from pathlib import Path

import pytest

# The assertions of ``tests/support/stored_plans/guards.py``.
GUARDS = {"assert_checker_catches", "assert_plan_reaches_its_probe"}


@cache
def _patches_without_the_fixture(file: Path) -> bool:
    return bool(re.search(r"MonkeyPatch(\.context)?\(|unittest.*mock", file.read_text("utf-8")))


def pytest_itemcollected(item: pytest.Function) -> None:
    if "monkeypatch" in item.fixturenames or _patches_without_the_fixture(item.path):
        item.add_marker(pytest.mark.pure)
    if not GUARDS.isdisjoint(item.function.__code__.co_names):
        item.add_marker(pytest.mark.stored_plan)


@pytest.fixture(autouse=True)
def _compiled_stages_patch_nothing():
    """Fail a test that patches through another module, because it might check nothing."""

    def refuse(*arguments, **options):
        pytest.fail("this test patches code, so mark it with pytest.mark.pure")

    with pytest.MonkeyPatch.context() as patch:
        if os.environ.get("KVORUM_TEST_BUILD") == "compiled":
            patch.setattr(pytest.MonkeyPatch, "setattr", refuse)
        yield
