"""The commits from which the tests take the code of earlier releases."""

import subprocess

import pytest

from tests.compatibility.release_order import COMMITS
from tests.compatibility.sources import ROOT
from tests.support.requirements import requires


@requires("history")
@pytest.mark.parametrize(("name", "commit"), COMMITS.items(), ids=list(COMMITS))
def test_commit_of_a_release_has_its_version_and_is_in_every_full_clone(name, commit):
    module = subprocess.check_output(["git", "show", f"{commit}:src/kvorum/__init__.py"], cwd=ROOT)
    assert f'__version__ = "{name.partition("+")[0]}"'.encode() in module
    # A commit that a rebase has replaced still exists, but only in its author's clone.
    assert subprocess.call(["git", "merge-base", "--is-ancestor", commit, "HEAD"], cwd=ROOT) == 0
