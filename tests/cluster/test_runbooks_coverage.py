"""Checks that a test follows every numbered procedure in ``docs/operate``. No node is started."""

import ast
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

from tests.support.processes.runbooks import PAGES, sections_of, steps_in

# The procedures that ``Site.follow`` does not run, as patterns, each with the reason.
NOT_FOLLOWED = {
    "failures.md: Damage on the only owner": "test_only_owner.py simulates these steps.",
    "failures.md: Old files that a node has kept": "test_damage.py takes these steps.",
    "failures.md: Two tables have one name": "test_hidden_tables.py runs its commands.",
    "kubernetes.md: Install": "tests/kubernetes installs the chart on a real control plane.",
    "kubernetes.md: Autoscaling": "tests/kubernetes runs the real autoscaler.",
    "kubernetes.md: Grow the volumes": "tests/kubernetes runs its commands.",
    "kubernetes.md: Replace a lost zone": "tests/kubernetes runs its commands.",
    "kubernetes.md: Restore a backup": "tests/kubernetes runs its commands.",
    "kubernetes.md: Turn on TLS": "It has no commands. tests/kubernetes changes tls.mode.",
    "cluster.md: Autoscaling": "The tests have no cloud provider.",
    "cluster.md: Install": "tests/compiled/test_installed.py installs and compiles kvorum.",
    "cluster.md: Set up the cluster": "tests/drill follows it in network namespaces.",
    "cluster.md: * machine": "tests/drill follows them in network namespaces.",
    "cluster.md: Remove a node": "tests/drill follows it in network namespaces.",
    "cluster.md: Use more cores": "tests/drill follows it in network namespaces.",
    "monitor.md: Prometheus": "test_prometheus.py runs Prometheus with the page's configuration.",
}


def followed_in(file: Path) -> Iterator[str]:
    """Yield the section of each ``follow`` call, which must name it by literals or constants."""
    module = ast.parse(file.read_text(encoding="utf-8"))
    constants = {
        ast.unparse(statement.targets[0]): statement.value
        for statement in module.body
        if isinstance(statement, ast.Assign)
    }
    for node in ast.walk(module):
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "site.follow":
            names = (constants.get(ast.unparse(argument), argument) for argument in node.args[:2])
            yield ": ".join(map(ast.literal_eval, names))


def test_every_numbered_procedure_is_followed_or_listed_with_a_reason() -> None:
    remaining = {
        f"{page.name}: {heading}"
        for page in PAGES.glob("*.md")
        for heading in sections_of(page.name)
        if steps_in(page.name, heading)
    }
    for file in Path(__file__).parent.glob("test_runbooks*.py"):
        remaining -= set(followed_in(file))
    for pattern in NOT_FOLLOWED:
        listed = {section for section in remaining if fnmatchcase(section, pattern)}
        assert listed, f"{pattern!r} is no longer needed in NOT_FOLLOWED"
        remaining -= listed
    assert not remaining, "follow these procedures in a test, or add them to NOT_FOLLOWED"
