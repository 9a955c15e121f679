"""The project's own lint rules. Each message says what to write instead.

A rule checks one file, given its path relative to the project root and its text. ``tests/tidy``
runs all rules over the project, and tests each rule with a sample violation.
"""

import ast
import io
import re
import tokenize
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from tests.support.sentences import expected_sentences

# Statements are counted instead of lines, so that comments and clear formatting cost nothing.
FUNCTION_STATEMENTS_MAX = 55

# The names of the releases, oldest first. Those before 0.2.0 share version numbers, and are
# therefore named by their commits.
RELEASE_NAMES = (
    "5079efa",
    "b9bf189",
    "0199deb",
    "b936c2a",
    "4a426a3",
    "4d77673",
    "0.2.0",
    "0.3.0",
    "0.4.0",
    "0.5.0",
    "0.6.0",
    "0.7.0",
    "0.8.0",
    "0.9.0",
)
# The releases whose nodes and clients work with current nodes.
SUPPORTED_NAMES = RELEASE_NAMES[RELEASE_NAMES.index("0.9.0") :]

# Code that must behave identically in every process, regardless of PYTHONHASHSEED.
DETERMINISTIC = (
    "src/kvorum/model/",
    "src/kvorum/wire/",
    "src/kvorum/protocol/",
    "src/kvorum/storage/",
    "src/kvorum/simulator/",
    "src/kvorum/client/core/session.py",
)
# Tests that use virtual time or no time at all, and so must not sleep.
WITHOUT_SLEEP = ("tests/unit/", "tests/property/", "tests/scripts/", "tests/simulation/")
DOCUMENTED = ("src/", "scripts/", "benchmarks/", "tests/support/")
TEXT_SUFFIXES = (".py", ".md", ".toml", ".txt", ".yml", ".yaml", ".c", ".h", ".html", "")
DIRECTIVES = ("# fmt:", "# noqa", "# type:", "# pragma:")

# The patterns are assembled from pieces, so that this file does not match them itself.
LEFT_OVER = re.compile(r"\b(" + "|".join(["TO" + "DO", "FIX" + "ME", "X" + "XX"]) + r")\b")
MACHINE_PATH = re.compile(
    r"(?<![\w.~$}-])/(" + "|".join(["ro" + "ot", "ho" + "me", "Us" + "ers", "wo" + "rk"]) + r")/\w"
)
SHARED_FOLDER = re.compile(r"\.\./" + "shared")
REGISTRY = re.compile(
    r"\b(py" + r"pi\.org|python" + r"hosted\.org|crates" + r"\.io|npm" + r"js\.org|npm" + r"js\.com"
    r"|proxy\.golang" + r"\.org|repo1?\.maven|deb\.debian" + r"\.org)|(extra-)?index-" + r"url"
)
# Phrases for the peers and programs of unsupported releases. They may span the lines of a comment.
UNSUPPORTED_PEERS = re.compile(
    r"\b(older (node|client|program|importer|command|peer)s?|earlier (client|importer)s?"
    r"|(node|client|program|command|process|standby)e?s? (of|from) (kvorum |release )?"
    r"(0\.[1-8]\.\d|(an? |the )?(older|earlier) release))".replace(" ", r"[\s#]+"),
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Violation:
    """A violation of a rule, with a message that says how to fix it."""

    path: str
    line: int
    message: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.message}"


Rule = Callable[[str, str, ast.Module], Iterator[tuple[int, str]]]


def violations(path: str, text: str) -> list[Violation]:
    """Return all violations in one file. ``path`` is relative to the project root."""
    result = [Violation(path, line, message) for line, message in _check_text(path, text)]
    if path.endswith(".py"):
        tree = ast.parse(text, path)
        for rule in RULES:
            result += [Violation(path, line, message) for line, message in rule(path, text, tree)]
    return result


@lru_cache(maxsize=1)  # Cached, because most rules walk the same tree.
def _nodes(tree: ast.Module) -> list[ast.AST]:
    return list(ast.walk(tree))


def _check_text(path: str, text: str) -> Iterator[tuple[int, str]]:
    if not any(
        pattern.search(text) for pattern in (LEFT_OVER, MACHINE_PATH, SHARED_FOLDER, REGISTRY)
    ):
        return
    for number, line in enumerate(text.splitlines(), 1):
        if LEFT_OVER.search(line):
            yield number, "a note to do it later: do it, or file an issue and name it"
        if MACHINE_PATH.search(line):
            yield number, "a path of one machine: make it relative, or use tmp_path in tests"
        if SHARED_FOLDER.search(line):
            yield number, "a file outside the project: say here what it says"
        if REGISTRY.search(line):
            yield number, "the address of a package registry: leave that to each client's settings"


Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


def _definitions(tree: ast.Module) -> Iterator[Definition]:
    """Yield the classes, functions and methods of a module."""
    waiting: list[ast.stmt] = list(tree.body)
    for node in waiting:  # The list grows during the loop.
        if isinstance(node, Definition):
            yield node
        if isinstance(node, ast.ClassDef):
            waiting += node.body


def _function_length(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    for node in _definitions(tree):
        if not isinstance(node, ast.ClassDef):
            count = sum(isinstance(child, ast.stmt) for child in ast.walk(node)) - 1
            if count > FUNCTION_STATEMENTS_MAX:
                yield (
                    node.lineno,
                    f"{node.name} has {count} statements, more than {FUNCTION_STATEMENTS_MAX}: "
                    "split it into smaller functions",
                )


def _module_docstring(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if path.startswith(DOCUMENTED) and tree.body and ast.get_docstring(tree) is None:
        yield 1, "no module docstring: say what the module is for"


def _printing(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    # The fixture's load() prints what ``kvorum dynamodb --load`` prints.
    exempt = ("src/kvorum/cli/", "src/kvorum/testing/dynamodb.py")
    if not path.startswith(("src/", "tests/")) or path.startswith(exempt):
        return
    if "print(" not in text:
        return
    for call in _calls(tree):
        if isinstance(call.func, ast.Name) and call.func.id == "print":
            yield call.lineno, "print: report an event or log it; only kvorum.cli talks to people"


def _hash_and_id(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith(DETERMINISTIC) or not re.search(r"\b(hash|id)\(", text):
        return
    for call in _calls(tree):
        if isinstance(call.func, ast.Name) and call.func.id in ("hash", "id"):
            yield (
                call.lineno,
                f"{call.func.id}() differs between processes: use blake2b, crc32 or a counter",
            )


def _sleeping(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith(WITHOUT_SLEEP) or "sleep(" not in text:
        return
    for call in _calls(tree):
        waits = ast.unparse(call.func) in ("sleep", "time.sleep", "asyncio.sleep")
        if waits and ast.unparse(call.args[0]) != "0":  # sleep(0) only yields to other tasks.
            yield call.lineno, "sleep: set env.now, or let the simulator's clock run"


def _skipping(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith("tests/") or path == "tests/support/requirements.py":
        return
    if "skip" not in text and "flaky" not in text:
        return
    for node in _nodes(tree):
        if isinstance(node, ast.Attribute) and node.attr in (
            "skip",
            "skipif",
            "skipIf",
            "skipTest",
            "importorskip",
            "flaky",
        ):
            yield (
                node.lineno,
                f"{node.attr}: say what is missing with tests.support.requirements.requires",
            )


def _sentence_assertions(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith("tests/") or not Path(path).name.startswith("test_"):
        return
    for line in expected_sentences(tree):
        yield (
            line,
            "an expected sentence: assert the error's class or code and the values that it names, "
            'or mark the test with pytest.mark.wording("subject") if the wording is its subject',
        )


def _compatibility_markers(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith("src/"):
        return
    subjects = [f"{kind}{name}" for kind in ("", "clients of ") for name in SUPPORTED_NAMES]
    subjects += [f"data of {name}" for name in RELEASE_NAMES]
    valid = tuple(f"# Compatibility with {subject}: " for subject in subjects)
    for marker in re.finditer(r"# *compatibility with\b.*", text, re.IGNORECASE):
        if not marker[0].startswith(valid):
            yield (
                text.count("\n", 0, marker.start()) + 1,
                "a marker must name a release: write `# Compatibility with VERSION: reason` or "
                f"`with clients of VERSION` for {' or '.join(SUPPORTED_NAMES)}. Older nodes and "
                "clients are unsupported, so other code must serve `data of VERSION`",
            )


def _unsupported_peers(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    if not path.startswith("src/"):
        return
    for phrase in UNSUPPORTED_PEERS.finditer(text):
        yield (
            text.count("\n", 0, phrase.start()) + 1,
            f"`{phrase[0]}`: delete what is kept for them, or name the supported release that "
            f"needs it ({' or '.join(SUPPORTED_NAMES)})",
        )


def _constant_comments(path: str, text: str, tree: ast.Module) -> Iterator[tuple[int, str]]:
    """Find the comments around which the formatter has wrapped a constant.

    Comments on the elements of a collection are allowed, and so are directives for tools.
    """
    if not path.startswith("src/"):
        return
    lines = text.split("\n")
    for node in tree.body:
        if not isinstance(node, ast.Assign | ast.AnnAssign) or node.value is None:
            continue
        assert node.end_lineno is not None
        assert node.value.end_lineno is not None
        if node.end_lineno == node.lineno:
            continue
        inside_value = range(node.value.lineno + 1, node.value.end_lineno)
        definition = io.StringIO("\n".join(lines[node.lineno - 1 : node.end_lineno]))
        for token in tokenize.generate_tokens(definition.readline):
            number = node.lineno + token.start[0] - 1
            is_prose = token.type == tokenize.COMMENT and not token.string.startswith(DIRECTIVES)
            if is_prose and number not in inside_value:
                yield number, "a comment within a constant's definition: put it above the constant"


RULES: tuple[Rule, ...] = (
    _function_length,
    _module_docstring,
    _printing,
    _hash_and_id,
    _sleeping,
    _skipping,
    _sentence_assertions,
    _compatibility_markers,
    _unsupported_peers,
    _constant_comments,
)


def unused_modules(sources: dict[str, ast.Module]) -> list[str]:
    """Return the names of kvorum modules that are neither imported nor entry points."""
    imported = {"kvorum", "kvorum.cli.main"}
    imported |= {name for name in sources if name.endswith(".__main__")}
    for name, tree in sources.items():
        imported |= {target for target in _imports(tree) if target != name}
    packages = {name.rpartition(".")[0] for name in sources}
    return sorted(name for name in sources if name not in imported and name not in packages)


def module_name(path: Path) -> str:
    """Return the dotted name of a source file. An ``__init__.py`` gives the name of its package."""
    parts = path.with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def _imports(tree: ast.Module) -> Iterator[str]:
    """Yield the imported names, including those in strings such as ``"kvorum.cli.local.up:up"``."""
    for node in _nodes(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            module, colon, _ = node.value.partition(":")
            if colon:
                yield module
        elif isinstance(node, ast.List) and node.elts[1:] and ast.unparse(node.elts[0]) == "'-m'":
            yield ast.unparse(node.elts[1]).strip("'")  # The arguments of ``python -m MODULE``.
        elif isinstance(node, ast.Import):
            for alias in node.names:
                yield alias.name
        elif isinstance(node, ast.ImportFrom) and node.module:
            yield node.module
            for alias in node.names:
                yield f"{node.module}.{alias.name}"


def _calls(tree: ast.Module) -> Iterator[ast.Call]:
    return (node for node in _nodes(tree) if isinstance(node, ast.Call))
