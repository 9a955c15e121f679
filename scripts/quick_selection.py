"""A pytest plugin that selects the tests of ``make test``. CI runs the same stages without it.

The selection has all quick tests of the formats, the repository and the core protocol's components,
and a sample of the others. A checksum of a test's name decides whether the test is in the sample,
so the selection is the same everywhere, and a new test or folder needs no entry here.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import PurePosixPath
from typing import Final
from zlib import crc32

import pytest

ONE_IN: Final = 12
# Patterns of the files below ``tests`` that are not sampled.
COMPLETE: Final = (
    "golden/*",
    "scripts/*",
    "tidy/*",
    "unit/client/core/*",
    "unit/features/atomic/raft/*",
    "unit/model/*",
    "unit/protocol/*/*",
    "unit/storage/*",
    "unit/wire/*",
)
# Each of these files is a kind of check, so it has a test in the selection, as each folder has.
KINDS: Final = (
    "simulation/api/test_mistakes.py",
    "simulation/api/test_programs.py",
    "simulation/test_seeds.py",
)


def select(names: Iterable[str]) -> set[str]:
    """Return the selection among pytest's node ids."""
    selected: set[str] = set()
    first_of: dict[str, str] = {}
    for name in names:
        file = name.removeprefix("tests/").partition("::")[0]
        first_of.setdefault(file if file in KINDS else str(PurePosixPath(file).parent), name)
        is_complete = any(fnmatchcase(file, pattern) for pattern in COMPLETE)
        if is_complete or crc32(name.encode()) % ONE_IN == 0:
            selected.add(name)
    return selected.union(first_of.values())


@pytest.hookimpl(trylast=True)  # The long tests must already have been left out.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selected = select(item.nodeid for item in items)
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in selected])
    items[:] = [item for item in items if item.nodeid in selected]
