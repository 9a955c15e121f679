"""No import cycle appears or grows.

Unlike the contracts of import-linter, these tests also count imports that are only for types. A
cycle is a group of modules that all import each other, directly or indirectly. Each paragraph of
``import_cycles.txt`` lists one known cycle. Modules may be removed from that file, but not added.
"""

from copy import deepcopy
from pathlib import Path

import grimp
import pytest

KNOWN_FILE = Path(__file__).with_name("import_cycles.txt")
KNOWN = {frozenset(paragraph.split()) for paragraph in KNOWN_FILE.read_text().split("\n\n")}


@pytest.fixture(scope="module")
def graph() -> grimp.ImportGraph:
    return grimp.build_graph("kvorum", cache_dir=None)


def cycles_in(graph: grimp.ImportGraph) -> set[frozenset[str]]:
    cycles = set()
    for module in graph.modules:
        if others := graph.find_upstream_modules(module) & graph.find_downstream_modules(module):
            cycles.add(frozenset({module, *others}))
    return cycles


def imports_of_new_cycles(graph: grimp.ImportGraph) -> list[str]:
    """Return the imports that are part of a cycle, but not of a known one."""
    return sorted(
        f"{importer} -> {imported}"
        for cycle in cycles_in(graph)
        for importer in cycle
        for imported in graph.find_modules_directly_imported_by(importer) & cycle
        if not any({importer, imported} <= known for known in KNOWN)
    )


def test_no_import_cycle_appears_or_grows(graph: grimp.ImportGraph) -> None:
    imports = imports_of_new_cycles(graph)
    assert not imports, "these imports create or extend a cycle:\n" + "\n".join(imports)


def test_known_cycles_list_no_module_that_has_left_them(graph: grimp.ImportGraph) -> None:
    """Otherwise the module could rejoin the cycle unnoticed."""
    cycles = cycles_in(graph)
    shrunk = [sorted(known) for known in KNOWN if not any(known <= cycle for cycle in cycles)]
    assert not shrunk, f"these cycles have shrunk, so update {KNOWN_FILE.name}: {shrunk}"


@pytest.mark.parametrize("module", ["kvorum.errors", min(map(min, KNOWN))], ids=["new", "grown"])
def test_check_names_the_imports_of_a_planted_cycle(graph: grimp.ImportGraph, module: str) -> None:
    graph = deepcopy(graph)
    graph.add_import(importer=module, imported="planted")
    graph.add_import(importer="planted", imported=module)
    assert {f"{module} -> planted", f"planted -> {module}"} <= set(imports_of_new_cycles(graph))


def test_errors_depend_on_no_other_layer(graph: grimp.ImportGraph) -> None:
    assert graph.find_upstream_modules("kvorum.errors") == {
        "kvorum.base.overrides",
        "kvorum.base.terminal_text",
    }
