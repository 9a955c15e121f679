"""Virtual environments in which tests install kvorum as users do."""

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]


class Environment:
    """A new, empty virtual environment. Its commands run in the directory that contains it."""

    def __init__(self, folder: Path, python: str = sys.executable) -> None:
        subprocess.run([python, "-m", "venv", "--without-pip", folder], check=True)
        self.folder = folder
        self.python = folder / "bin" / "python"
        self.kvorum = folder / "bin" / "kvorum"
        [self.site_packages] = folder.glob("lib/python*/site-packages")
        self.package = self.site_packages / "kvorum"

    def run(self, *command: str | Path, code: int = 0) -> str:
        """Run a command, check its exit code, and return its standard output or its errors."""
        done = subprocess.run(
            command, cwd=self.folder.parent, capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stderr if code else done.stdout

    def pip(self, *words: str | Path) -> None:
        self.run(sys.executable, "-m", "pip", "--quiet", "--python", self.python, *words)

    def uv(self, *words: str | Path) -> None:
        uv = Path(sys.executable).with_name("uv")
        self.run(uv, "pip", *words, "--python", self.python, "--cache-dir", self.folder / "cache")

    def version(self) -> str:
        return self.run(self.kvorum, "--version")


def copy_working_tree(target: Path) -> Path:
    """Copy the files of the project, including changes that are not committed."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    for name in filter(None, listed.split("\0")):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, target / name)
    return target


def git_url(folder: Path) -> str:
    """Commit a directory to a new repository, and return its URL for pip."""
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@localhost", "-C", str(folder)]
    for words in (["init", "-q"], ["add", "--all"], ["commit", "-q", "--message", "all"]):
        subprocess.run([*git, *words], check=True)
    return f"git+file://localhost{folder}"
