"""A tiny Git project, in which the real runner of ``scripts/stages`` runs made-up stages."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[2]
RUNNER = """
import sys
from pathlib import Path
from scripts.stage_list import Stage, Tier
from scripts.stages.command import main
sys.exit(main(sys.argv[1:], [{stages}], Path({root!r})))
"""
# The start of each stage's program. Files in ``notes`` are not part of the tree.
PRELUDE = """
import os, subprocess, sys, time
from pathlib import Path
def has(name): return Path("notes", name).exists()
def note(name, text=""): Path("notes", name).write_text(str(text))
def wait_for(name):
    while not has(name): time.sleep(0.01)
with open("notes/started", "a") as started: started.write(sys.argv[1] + " ")
"""


class Project:
    def __init__(self, root):
        self.root = root
        self.notes = root / "notes"
        self.notes.mkdir()
        self._stages = []
        self.write(".gitignore", "notes/\ntest-results/\n__pycache__/\n.*_cache/\n.hypothesis/\n")
        self.write("source", "first")
        self.git("init", "-q")
        self.commit()

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def git(self, *words):
        git = ["git", "-c", "user.name=a", "-c", "user.email=a@localhost"]
        return subprocess.check_output([*git, *words], cwd=self.root, text=True).strip()

    def commit(self):
        self.git("add", "--all")
        self.git("commit", "-q", "--message", "all")

    def add_stage(self, name, program="", tier="ALL", **options):
        """Add a stage that runs a Python program, unless ``options`` give it folders of tests."""
        if "folders" not in options:
            options["commands"] = (("python", "-S", "-c", PRELUDE + program, name),)
        self._stages.append(f"Stage({name!r}, Tier.{tier}, **{options!r})")

    def take_started(self):
        """Return the stages that have started since the last call."""
        file = self.notes / "started"
        names = file.read_text().split() if file.exists() else []
        file.unlink(missing_ok=True)
        return names

    @contextmanager
    def running(self, *words, **variables):
        program = RUNNER.format(stages=", ".join(self._stages), root=str(self.root))
        inherited = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("KVORUM_", "PYTEST_"))
        }
        with subprocess.Popen(
            [sys.executable, "-c", program, *words],
            cwd=ROOT,
            env=inherited | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as runner:
            try:
                yield runner
            finally:
                runner.terminate()

    def run(self, *words, **variables):
        """Return the runner's exit code and output."""
        with self.running(*words, **variables) as runner:
            output, _ = runner.communicate()
        return runner.returncode, output

    def status(self, *words, **variables):
        code, output = self.run("--json", *words, **variables)
        status = json.loads(output)
        assert code == (0 if status["green"] else 1)
        return status

    def verdicts(self, *words, **variables):
        return {one["stage"]: one["verdict"] for one in self.status(*words, **variables)["stages"]}
