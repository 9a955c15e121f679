"""Runs the code blocks of the README and the manual, and the programs in ``examples/``.

In a ``console`` block, each line that begins with ``$`` is a shell command, and the following lines
are its expected output. Runs of spaces are treated as equal, and ``...`` matches anything. So does
the text after ``ok:``, because any two replicas may acknowledge first. All durations below a
second, such as ``0.4 s``, are equal too.

``kvorum up``, ``kvorum dynamodb`` and commands that end with ``&`` run in the background until the
end of the document, and ``export`` applies until then. The default ports (7401, 7481, 7491 and the
following ones, and 8000) are replaced by free ports.

A ``python`` block is run as a program, and its ``# prints`` comments give the expected output. A
block that begins with a file name, such as ``# shop.py``, is saved to that file instead.
"""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Self

import pytest

from kvorum.server.log_events import MEANINGS, WARNINGS
from scripts import site_pages
from tests.support.processes.cluster import running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import Stopwatch, wait_until

ROOT = Path(__file__).resolve().parent.parent.parent
LINK = re.compile(r"\]\((?!https?://)([^)\s]+)\)")
EXAMPLES = {
    "shopping_cart.py": """\
siblings: [['book', 'lamp'], ['book', 'pen']]
merged:   ['book', 'lamp', 'pen']
""",
    "many_at_once.py": """\
written: 1000
read:    1000
left:    0
""",
    "vector_search.py": """\
forgot password: How to reset a forgotten password (distance 0.41)
my invoice: Where to download your invoices (distance 0.49)
password: Ein vergessenes Passwort zurücksetzen (distance 0.67)
""",
    "lookups.py": """\
sessions of ann:    ['s1', 's2']
after deleting ann: ['s3']
""",
    "job_queue.py": """\
welcome ann
welcome ben
""",
    "leaderboard.py": "{'ann': 1200, 'ben': 700}\n",
    "leader_election.py": "leading\nleading\n",
    "plain_sockets.py": """\
put: written
get: book
""",
}
CART = """\
the cart after two shoppers wrote at the same time: 2 siblings
  ["book", "lamp"]
  ["book", "pen"]
merged and put back: ["book", "lamp", "pen"]
a put sent twice under one id was written once
deleted: 404
"""
FENCE = re.compile(r"^```(console|python)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE = re.compile(r"# (\w+\.py)\n")
USUAL_PORTS = re.compile(r"\b(740|748|749)([1-9])\b")
# Options with which ``kvorum up`` changes a running cluster instead of starting one.
CHANGE = re.compile(r" --(cut|heal|scale)\b")
TIMEOUT_SECONDS = 45.0  # Slightly longer than a cluster may take to start.


@dataclass(frozen=True, slots=True)
class Command:
    """A shell command and its expected output."""

    text: str
    expected: str


def blocks(document: str) -> Iterator[tuple[str, str]]:
    """Yield the language and the text of every runnable code block."""
    for match in FENCE.finditer(document):
        yield match[1], match[2]


def commands(block: str) -> Iterator[Command]:
    for typed in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        text, _, expected = typed.partition("\n")
        while text.endswith("\\"):
            more, _, expected = expected.partition("\n")
            text = text[:-1] + more.lstrip("> ")
        yield Command(text, expected)


def matches(expected: str, actual: str) -> bool:
    """Return whether a command's output matches the output shown in the document."""
    pattern = re.escape(_normal(expected)).replace(re.escape("..."), ".*")
    return re.fullmatch(pattern, _normal(actual), re.DOTALL) is not None


def _normal(text: str) -> str:
    text = re.sub(r"\b0\.\d s\b", "under a second", text)
    lines = [" ".join(line.split()) for line in text.strip().splitlines()]
    return "\n".join(re.sub(r"^ok: .*", "ok:", line) for line in lines)


class Shell:
    """Runs the code blocks of a document in a directory, including the cluster that they start.

    The cluster uses consecutive ports: first the native ports, then the admin and HTTP ports.
    """

    def __init__(self, folder: Path, port: int, nodes: int = 3) -> None:
        self.folder = folder
        self.port = port
        self.admin_port = port + nodes
        self.http_port = port + 2 * nodes
        self.running: list[subprocess.Popen[bytes]] = []
        tools = Path(sys.executable).parent
        path = f"{tools}{os.pathsep}{os.environ.get('PATH', '')}"
        self.environment = os.environ | {"PATH": path, "KVORUM_NODES": f"127.0.0.1:{port}"}

    def run(self, document: str) -> int:
        """Run every block, and return the number of commands, programs and files."""
        count = 0
        for language, block in blocks(document):
            if name := FILE.match(block):
                (self.folder / name[1]).write_text(block)
                count += 1
                continue
            if language == "python":
                self.program(block)
                count += 1
                continue
            for command in commands(block):
                self.enter(command)
                count += 1
        return count

    def enter(self, command: Command) -> None:
        if command.text.startswith("kvorum up") and not CHANGE.search(command.text):
            ports = f"--port {self.port} --admin-port {self.admin_port}"
            ports += f" --http-port {self.http_port}"
            self.start(f"exec {command.text} {ports}", "Ready.")
        elif command.text == "kvorum dynamodb":
            ports = self._with_ports("--port 7401 --admin 127.0.0.1:7491 --listen 127.0.0.1:8000")
            self.start(f"exec {command.text} {ports}", "listening_dynamodb")
        elif command.text.startswith("export "):
            assignments = shlex.split(self._with_ports(command.text))[1:]
            self.environment |= dict(word.split("=", 1) for word in assignments)
        elif command.text.endswith("&"):
            log = re.search(r"2> (\S+)", command.text)
            self.start(
                f"exec {self._with_ports(command.text[:-1])}", "listening", log[1] if log else ""
            )
        else:
            self.compare(command)

    def start(self, text: str, sign: str, own_log: str = "") -> None:
        """Start a background command, and wait until ``sign`` appears in its output."""
        log = self.folder / (own_log or f"background{len(self.running)}.log")
        with log.open("wb") as file:
            self.running.append(
                subprocess.Popen(
                    ["bash", "-c", text],
                    cwd=self.folder,
                    env=self.environment,
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=subprocess.STDOUT,
                )
            )

        def has_said() -> bool:
            assert self.running[-1].poll() is None, log.read_text()
            return sign in log.read_text()

        wait_until(has_said, f"{text}: says {sign!r}", TIMEOUT_SECONDS)

    def compare(self, command: Command) -> None:
        # The cluster needs a moment to notice a change, so retry status commands as a user would.
        watch = Stopwatch()
        may_retry = command.text.startswith(("kvorum status", "kvorum explain"))
        while True:
            actual = self.output(["bash", "-c", self._with_ports(command.text)])
            if matches(self._with_ports(command.expected), actual):
                return
            if not may_retry or watch.is_past(TIMEOUT_SECONDS):
                difference = f"--- the document says\n{command.expected}--- it said\n{actual}"
                raise AssertionError(f"$ {command.text}\n{difference}")
            time.sleep(0.2)

    def _with_ports(self, text: str) -> str:
        firsts = {"740": self.port, "748": self.http_port, "749": self.admin_port}
        text = text.replace("127.0.0.1:8000", f"127.0.0.1:{self.http_port}")
        return USUAL_PORTS.sub(lambda usual: str(firsts[usual[1]] + int(usual[2]) - 1), text)

    def program(self, text: str) -> None:
        actual = self.output([sys.executable, "-c", self._with_ports(text)])
        expected = "\n".join(re.findall(r"# prints (.*)", text))
        assert matches(expected, actual), f"{text}\n--- it said\n{actual}"

    def output(self, command: list[str]) -> str:
        result = subprocess.run(
            command,
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        return result.stdout.decode()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in reversed(self.running):
            process.send_signal(signal.SIGTERM)
        for process in self.running:
            process.wait()


# The pages of the manual whose code blocks are run, with the minimum number of blocks.
PAGES_WITH_BLOCKS = {
    "docs/tutorial.md": 20,
    "docs/data.md": 10,
    "docs/frameworks.md": 4,
    "docs/dynamodb.md": 7,
    "docs/changes.md": 12,
    "docs/import.md": 7,
    "docs/testing.md": 9,
    "docs/operate/backup.md": 5,
    "docs/operate/monitor.md": 5,
    "docs/operate/regions.md": 9,
    "docs/reference/python.md": 4,
    "docs/reference/http.md": 16,
}


@pytest.mark.parametrize(
    ("document", "at_least"),
    [
        ("README.md", 8),
        *(pytest.param(*page, marks=pytest.mark.long) for page in PAGES_WITH_BLOCKS.items()),
    ],
)
def test_code_blocks_produce_the_documented_output(
    tmp_path: Path, document: str, at_least: int
) -> None:
    text = (ROOT / document).read_text(encoding="utf-8")
    nodes = 6 if "--regions" in text else 3
    with Shell(tmp_path, free_port_range(3 * nodes), nodes) as shell:
        assert shell.run(text) >= at_least


@pytest.mark.long
def test_every_example_runs() -> None:
    scripts = {path.name for path in (ROOT / "examples").glob("*.py")}
    assert set(EXAMPLES) == {name for name in scripts if not name.startswith("web_")}
    with running_cluster(dynamodb=True) as cluster:
        variables = {
            "KVORUM_NODES": ",".join(cluster.addresses),
            "AWS_ENDPOINT_URL_DYNAMODB": f"http://{cluster.processes['a'].dynamodb}",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        for name, expected in EXAMPLES.items():
            result = subprocess.run(
                [sys.executable, str(ROOT / "examples" / name)],
                env=os.environ | variables,
                capture_output=True,
                text=True,
                check=False,
            )
            assert (result.stdout, result.stderr) == (expected, "")


@pytest.mark.long
def test_shopping_cart_script_works_with_bash_and_curl() -> None:
    with running_cluster(http=True) as cluster:
        result = subprocess.run(
            ["bash", str(ROOT / "examples" / "shopping_cart.sh")],
            env=os.environ | {"KVORUM_HTTP": cluster.http_url("a")},
            capture_output=True,
            text=True,
            check=False,
        )
        assert (result.stdout, result.stderr, result.returncode) == (CART, "", 0)


def test_index_links_to_every_page_of_the_manual() -> None:
    docs = ROOT / "docs"
    linked = {docs / link for link in LINK.findall((docs / "README.md").read_text())}
    inside = {page for page in linked if docs in page.resolve().parents}
    assert inside == set(docs.rglob("*.md")) - {docs / "README.md"}


def test_every_link_points_to_an_existing_page_and_heading() -> None:
    """``make docs`` also checks the links within ``docs/``, but it takes minutes to install."""
    docs = ROOT / "docs"
    pages = [*ROOT.glob("*.md"), ROOT / "benchmarks" / "README.md", *ROOT.glob("deploy/*.md")]
    on_site = {ROOT / source for source in site_pages.sources().values()}
    assert on_site.issuperset(pages)
    for page in [*pages, *docs.rglob("*.md")]:
        for target in LINK.findall(page.read_text(encoding="utf-8")):
            path, _, anchor = target.partition("#")
            leads_to = page.parent / path if path else page
            assert leads_to.exists(), f"{page}: {target}"
            is_on_site = docs in leads_to.resolve().parents or leads_to.resolve() in on_site
            assert is_on_site or leads_to.is_dir(), f"{page}: {target} is not on the built site"
            assert not anchor or anchor in anchors(leads_to), f"{page}: {target}"


def test_pages_and_sections_that_messages_and_comments_name_exist() -> None:
    """A section is named by its anchor, or as in ``"Disk size" in docs/operate/production.md``."""
    reference = re.compile(
        r"""(?:["']([\w ]+)["'] in `*)?\b((?:docs|deploy)/[\w/-]+\.md)(?:#([\w-]+))?"""
    )
    files = [path for top in ("src", "deploy", "examples") for path in (ROOT / top).rglob("*")]
    found = [
        (path, *match)
        for path in files
        if path.is_file() and path.suffix not in (".md", ".pyc")
        for match in reference.findall(path.read_text(encoding="utf-8", errors="replace"))
    ]
    assert len(found) > 30
    for path, heading, page, anchor in found:
        assert (ROOT / page).exists(), f"{path}: {page}"
        sections = {heading.lower().replace(" ", "-"), anchor} - {""}
        assert sections <= anchors(ROOT / page), f"{path}: {page}"


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub and MkDocs generate for the headings of a page."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(encoding="utf-8"), re.M)
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("module", ["kvorum", "kvorum.triggers", "kvorum.testing"])
def test_every_exported_name_is_in_the_python_reference(module: str) -> None:
    pages = (ROOT / "docs" / "reference").glob("python*.md")
    page = "\n".join(path.read_text(encoding="utf-8") for path in pages)
    # A name counts only if it begins a code span outside of the examples.
    named = set(re.findall(r"`(?:kvorum\.)?(\w+)[^`\n]*`", FENCE.sub("", page)))
    exported = import_module(module).__all__
    assert exported
    assert sorted(set(exported) - named) == []


def test_every_log_event_is_documented() -> None:
    page = (ROOT / "docs" / "reference" / "events.md").read_text()
    calls = r"\.(?:report|info|warning|error|critical)\(\s*\"([a-z]+(?:_[a-z]+)*)\""
    sources = [path.read_text() for path in (ROOT / "src").rglob("*.py") if "cli" not in path.parts]
    events = {event for source in sources for event in re.findall(calls, source)}
    assert len(events) > 30
    assert sorted(event for event in {*events, *WARNINGS} if f"`{event}`" not in page) == []


def test_every_documented_log_event_occurs_in_the_source() -> None:
    paths = [path for path in (ROOT / "src").rglob("*.py") if path.name != "log_events.py"]
    literals = {word for path in paths for word in re.findall(r'"(\w+)"', path.read_text())}
    events = {name for one in MEANINGS.values() for names in one for name in names.split(", ")}
    # The failure detector derives these names from the states of a member.
    assert events - literals <= {"member_alive", "member_suspect", "member_dead", "member_left"}


def test_output_comparison_accepts_wildcards_and_rejects_differences() -> None:
    assert matches("ok: a (os)\nx  y\n...\n", "ok: b\nx\ty\nanything\nat all\n")
    assert not matches("x y z", "x y")
    assert not matches("a.c", "abc")
    assert matches("lag 0.4 s", "lag 0.3 s")
    assert not any(matches("lag 0.4 s", f"lag {lag}") for lag in ("1.4 s", "10.4 s", "unknown"))
