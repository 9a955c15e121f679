"""Installs kvorum from a git URL as a user does, and runs the demo and ``kvorum compile``.

This is the only full compilation of a test run. Later tests reuse its libraries.
"""

import json

import pytest

from scripts import compiled
from tests.support.processes.installations import Environment, copy_working_tree, git_url
from tests.support.requirements import requires

pytestmark = [requires("compiler"), pytest.mark.timeout(1800)]

OLD_PYTEST = ("pytest==7.2.2", "pluggy==1.0.0")
APPLICATION_TEST = """
def test_installed_package_runs_a_cluster(kvorum_cluster):
    kvorum_cluster.kill("b")
"""
# In this order, pytest's import hook takes precedence over any hook that kvorum has installed.
IMPORT_BEFORE_PYTEST = "import kvorum, pytest; raise SystemExit(pytest.main(['test_theirs.py']))"


def check_demo(environment: Environment) -> None:
    result = json.loads(environment.run(environment.kvorum, "demo", "--json", "--records", "3000"))
    assert (result["acknowledged"], result["lost"], result["differing"]) == (3000, 0, 0)


def test_installation_from_git_url_works_before_and_after_compiling(tmp_path):
    environment = Environment(tmp_path / "environment")
    url = git_url(copy_working_tree(tmp_path / "clone"))
    environment.pip("install", url)
    assert environment.version().endswith("(pure Python)\n")
    assert not list(environment.site_packages.glob("mypy")), "only the extra brings the compiler"
    check_demo(environment)
    assert "extra [compile]" in environment.run(environment.kvorum, "compile", code=1)

    environment.pip("install", f"kvorum[compile] @ {url}")
    environment.run(environment.kvorum, "compile")
    assert environment.version().endswith("(compiled)\n")
    compiled.keep(environment.site_packages)
    check_demo(environment)

    (tmp_path / "test_theirs.py").write_text(APPLICATION_TEST)
    environment.pip("install", *OLD_PYTEST)
    assert "1 passed" in environment.run(environment.python, "-m", "pytest", "test_theirs.py")
    assert "1 passed" in environment.run(environment.python, "-c", IMPORT_BEFORE_PYTEST)
