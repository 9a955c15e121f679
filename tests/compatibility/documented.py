"""Reduces the interface of a release to the names that its user documentation shows.

Only those names are promised to users. The HTTP routes are taken from the OpenAPI documents, which
the manual names as their reference, so only the files of the admin page are left out.
"""

import re
from pathlib import Path

from tests.compatibility.interface import NEEDS, Interface, Promises

PYTHON_REFERENCE = "docs/reference/python*.md"
OPTION = re.compile(r"(?<!needs )--[\w-]+")
NAME = re.compile(r"[A-Za-z_]\w*")


def documented(offered: Interface, root: Path) -> Interface:
    """Return the part of an interface that the README and the manual under ``root`` show."""
    pages = [root / "README.md", *sorted((root / "docs").rglob("*.md"))]
    internals = root / "docs" / "internals"
    texts = [page.read_text(encoding="utf-8") for page in pages if internals not in page.parents]
    manual = "\n".join(texts)
    code = _code_in(manual)
    names = set(NAME.findall(code))
    # A word such as ``send`` may mean something else, unless it follows a dot or is on these pages.
    reference = "\n".join(page.read_text(encoding="utf-8") for page in root.glob(PYTHON_REFERENCE))
    attributes = set(NAME.findall(_code_in(reference)))
    attributes |= {"__enter__", "__aenter__", *re.findall(r"\.(\w+)", code)}
    options = set(OPTION.findall(manual))
    return {
        "python": _python(offered["python"], names | attributes, attributes),
        "commands": {
            command: [one for one in promises if options.issuperset(OPTION.findall(one))]
            for command, promises in offered["commands"].items()
            if command in manual
        },
        "settings": {name: [] for name in offered["settings"] if name in names},
        "http": offered["http"],
        "admin": {
            route: promises
            for route, promises in offered["admin"].items()
            if not route.endswith((".css", ".js"))
        },
        # The reference lists most counters without their common prefix and suffix.
        "metrics": {
            name: promises
            for name, promises in offered["metrics"].items()
            if names & {name, name.removeprefix("kvorum_").removesuffix("_total")}
        },
    }


def _python(offered: Promises, names: set[str], attributes: set[str]) -> Promises:
    def is_shown(promise: str) -> bool:
        if promise.startswith(NEEDS):
            return True  # This records a demand of the release, and promises nothing.
        if promise.startswith("."):
            return attributes.issuperset(NAME.findall(promise))
        return names.issuperset(NAME.findall(promise.removeprefix("is ").partition("=")[0]))

    return {
        name: [*filter(is_shown, promises)]
        for name, promises in offered.items()
        if names.issuperset(NAME.findall(name.removesuffix(" answers")))
    }


def _code_in(markdown: str) -> str:
    return "\n".join(re.findall(r"```.*?```|`[^`]+`", markdown, re.DOTALL))
