"""Build kvorum: as pure Python, or with ``KVORUM_COMPILE=1`` as the compiled build.

pip calls ``scripts/backend.py``, which runs this file. All other settings are in
``pyproject.toml``.
"""

import hashlib
import re
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from setuptools import Distribution, setup
from setuptools.command.build_py import build_py

ROOT: Final = Path(__file__).resolve().parent
PACKAGE: Final = ROOT / "src" / "kvorum"
sys.path.insert(0, str(ROOT / "scripts"))
sys.dont_write_bytecode = True

from backend import installable, is_compilation_wanted  # noqa: E402


class PureDistribution(Distribution):
    """Requires only the packages that can be installed with this Python."""

    def parse_config_files(self, *arguments: Any, **options: Any) -> None:
        super().parse_config_files(*arguments, **options)
        self.install_requires = self.metadata.install_requires = installable(self.install_requires)


class CompiledDistribution(PureDistribution):
    """Tags the wheel with this Python version and platform, because it contains compiled code."""

    def has_ext_modules(self) -> bool:
        return True


class BuildAndCompile(build_py):
    """Adds the compiled libraries to the package, using the same code as ``kvorum compile``."""

    def run(self) -> None:
        super().run()
        sys.path.insert(0, str(PACKAGE.parent))
        from kvorum.compiler.building import built_libraries
        from kvorum.compiler.installing import copy_libraries
        from kvorum.errors import KvorumError

        package = Path(self.build_lib, "kvorum")
        try:
            with built_libraries(package, lambda step: print(step, flush=True)) as built:
                copy_libraries(built, package)
        except KvorumError as error:
            sys.exit(f"error: {error}\nUnset KVORUM_COMPILE to install kvorum as pure Python.")


def version() -> str:
    """Return the version. A development version ends with a hash of the source.

    Without the hash, pip would not replace the installation of one commit with that of another. The
    hash must depend only on the source. Otherwise pip would use it to choose between the pure and
    the compiled wheel, and a ``uv.lock`` file would not work on other machines.
    """
    text = (PACKAGE / "__init__.py").read_text(encoding="utf-8")
    [stated] = re.findall(r'^__version__ = "(.*)"$', text, re.MULTILINE)
    if ".dev" not in stated:
        return str(stated)
    digest = hashlib.sha256()
    patterns = ("**/*.py", "api/admin/web/[!.]*", "cli/local/*.gz", "dynamodb/check/command/*.cjs")
    files = [file for pattern in patterns for file in PACKAGE.glob(pattern)]
    for name in sorted(file.relative_to(PACKAGE).as_posix() for file in files):
        digest.update(name.encode() + hashlib.sha256((PACKAGE / name).read_bytes()).digest())
    return f"{stated}+sha{digest.hexdigest()[:8]}"


with TemporaryDirectory() as temporary:
    arguments: dict[str, Any] = {"distclass": PureDistribution}
    if "bdist_wheel" in sys.argv:
        # Build outside the clone, because the clone may belong to another user and because the next
        # build would pick up stale files.
        arguments["options"] = {
            "build": {"build_base": temporary},
            "egg_info": {"egg_base": temporary},
        }
        if is_compilation_wanted():
            arguments["distclass"] = CompiledDistribution
            arguments["cmdclass"] = {"build_py": BuildAndCompile}
    setup(version=version(), **arguments)
