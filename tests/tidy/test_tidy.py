"""The project follows its own source rules, and each rule detects a planted violation."""

import ast
import subprocess
from pathlib import Path

import pytest

from tests.support.tidy import TEXT_SUFFIXES, module_name, unused_modules, violations

ROOT = Path(__file__).resolve().parent.parent.parent
SPECIAL = ("LICENSE",)


def project_files() -> list[Path]:
    """Return the text files that git tracks or would add, or all text files outside
    a git checkout.
    """
    listing = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    if listing.returncode == 0:
        names = listing.stdout.splitlines()
    else:
        tops = ("src", "tests", "scripts", "docs", "benchmarks", "examples")
        names = [str(path.relative_to(ROOT)) for top in tops for path in (ROOT / top).rglob("*")]
    paths = [Path(name) for name in names if name not in SPECIAL and (ROOT / name).is_file()]
    return [path for path in paths if path.suffix in TEXT_SUFFIXES]


def text_of(path: Path) -> str:
    """Return the text of a file, or an empty string for a binary file such as golden data."""
    try:
        return (ROOT / path).read_text(encoding="utf-8")
    except UnicodeDecodeError:
        return ""


def test_no_file_violates_the_source_rules() -> None:
    reported = [
        str(violation)
        for path in project_files()
        for violation in violations(path.as_posix(), text_of(path))
    ]
    assert not reported, "\n" + "\n".join(reported)


@pytest.mark.long
def test_every_module_is_used() -> None:
    sources = {
        module_name(path.relative_to(ROOT / "src")): ast.parse(path.read_text())
        for path in sorted((ROOT / "src" / "kvorum").rglob("*.py"))
    }
    entry_points = (ROOT / "pyproject.toml").read_text()
    unused = [name for name in unused_modules(sources) if f'"{name}"' not in entry_points]
    assert not unused, f"no module imports these; use them or remove them: {', '.join(unused)}"


def test_constraints_file_pins_every_requirement_and_contains_no_urls() -> None:
    lines = [
        line
        for line in (ROOT / "constraints.txt").read_text().splitlines()
        if line and not line.startswith("#")
    ]
    assert all(line.count("==") == 1 for line in lines)
    assert not [line for line in lines if "/" in line or "@" in line or "--" in line]


PLANTED_VIOLATIONS = [
    ("src/kvorum/model/seeded.py", '"""Seeded."""\ndef f():\n' + "    x = 1\n" * 60, "f has 60"),
    ("src/kvorum/model/seeded.py", "x = 1\n", "no module docstring"),
    ("src/kvorum/server/seeded.py", '"""Seeded."""\nprint(1)\n', "print"),
    ("tests/unit/test_seeded.py", "print(1)\n", "print"),
    ("src/kvorum/protocol/seeded.py", '"""Seeded."""\nx = hash(b"")\n', "hash() differs"),
    ("src/kvorum/storage/seeded.py", '"""Seeded."""\nx = id(1)\n', "id() differs"),
    ("src/kvorum/wire/seeded.py", '"""Seeded."""\nx = 1  # TO' + "DO\n", "later"),
    ("docs/seeded.md", "Look into /ho" + "me/someone/x.\n", "path of one machine"),
    ("docs/seeded.md", "Look into ../sha" + "red/x.\n", "outside the project"),
    ("constraints.txt", "--index-" + "url x\n", "registry"),
    ("docs/seeded.md", "From py" + "pi.org.\n", "registry"),
    ("tests/unit/test_seeded.py", "import time\ntime.sleep(1)\n", "sleep"),
    ("tests/cluster/test_seeded.py", "import pytest\npytest.skip('no')\n", "requires"),
    ("tests/cluster/test_seeded.py", "import pytest\nx = pytest.mark.skipif(1)\n", "requires"),
    ("src/kvorum/seeded.py", "# Compatibility with old releases: why.\n", "name a release"),
    ("src/kvorum/seeded.py", "# Compatibility with 3f3b308: why.\n", "name a release"),
    ("src/kvorum/seeded.py", "# Compatibility with 0.9.0\n", "name a release"),
    ("src/kvorum/seeded.py", "# Compatibility with 0.8.0: its nodes.\n", "unsupported"),
    ("src/kvorum/seeded.py", "# Compatibility with clients of 4a426a3: why.\n", "unsupported"),
    ("src/kvorum/seeded.py", "# Unused, but older\n# nodes send it.\n", "delete what is kept"),
    ("src/kvorum/seeded.py", '"""Clients of 0.8.0 read this."""\n', "delete what is kept"),
    ("src/kvorum/seeded.py", "# Compatibility with data of 1234567: why.\n", "name a release"),
    ("src/kvorum/seeded.py", '"""Seeded."""\nX = (\n    1  # Why.\n)\n', "above the constant"),
    ("src/kvorum/seeded.py", '"""Seeded."""\nX = (\n    # Why.\n    1\n)\n', "above the constant"),
    ("src/kvorum/seeded.py", '"""Seeded."""\nX: int = (\n    1\n)  # Why.\n', "above the constant"),
    ("src/kvorum/seeded.py", '"""Seeded."""\nX = [  # Why.\n    1,\n]\n', "above the constant"),
]


@pytest.mark.parametrize(("path", "text", "expected"), PLANTED_VIOLATIONS)
def test_planted_violation_is_detected(path: str, text: str, expected: str) -> None:
    reported = violations(path, text)
    assert len(reported) == 1
    assert expected in str(reported[0])


def test_unused_module_is_detected() -> None:
    sources = {
        "kvorum": ast.parse("from kvorum.model import used"),
        "kvorum.model": ast.parse(""),
        "kvorum.model.used": ast.parse("import kvorum.model.used"),
        "kvorum.model.unused": ast.parse("import kvorum.model.unused"),
    }
    assert unused_modules(sources) == ["kvorum.model.unused"]
