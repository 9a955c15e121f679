"""Translates modules to C with mypyc, and compiles and links the result.

``building.py`` runs this module as a separate process, in a directory with a copy of the package,
and passes the number of compilers to run at once. The process writes a line of progress to standard
output for each step. The messages of mypyc and of the C compiler go to standard error.
"""

import json
import os
import signal
import sys
import sysconfig
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from itertools import count
from pathlib import Path
from threading import Thread
from typing import Any, Final

from mypyc.build import mypycify
from setuptools.errors import CCompilerError, CompileError

from kvorum.base.libraries import DIRECTORY, MANIFEST, SHARED_LIBRARY, SUFFIX, BuildManifest
from kvorum.compiler.modules import compiled_modules, source_checksums

PACKAGE: Final = Path("kvorum")
GENERATED: Final = Path("c")
# The number of C files, about two megabytes each, into which the generated files are combined.
UNITS: Final = 12

# Ignore type errors in modules that are not compiled. They are checked during development, and on a
# user's machine, different versions of dependencies could cause errors that would stop the build.
# The cache is disabled because mypyc cannot use it.
MYPY_OPTIONS: Final = (
    "--config-file=",
    f"--cache-dir={os.devnull}",
    "--explicit-package-bases",
    "--ignore-missing-imports",
    "--follow-imports=silent",
)
# A newer C compiler may have new warnings, which mypyc would turn into errors.
C_OPTIONS: Final = ["-Wno-error"]
# With hidden symbols, calls between modules are direct, which makes a get measurably faster.
SHARED_LIBRARY_OPTIONS: Final = ["-fvisibility=hidden"]


class Toolchain:
    """The C compiler and linker that Python was built with, or those that ``CC`` names."""

    def __init__(self) -> None:
        # setuptools, which is imported above, provides distutils on every Python version.
        from distutils.ccompiler import new_compiler
        from distutils.sysconfig import customize_compiler

        self._compiler: Any = new_compiler()
        customize_compiler(self._compiler)
        self._compiler.set_include_dirs([sysconfig.get_path(n) for n in ("include", "platinclude")])

    def compile(self, source: str, include_dirs: list[str], options: list[str]) -> list[str]:
        """Compile a C file, and return the names of the object files."""
        objects: list[str] = self._compiler.compile(
            [source], include_dirs=include_dirs, extra_postargs=options + C_OPTIONS
        )
        return objects

    def link(self, objects: list[str], library: Path) -> None:
        self._compiler.link_shared_object(objects, str(library))

    def try_out(self) -> None:
        """Build a tiny library, so that a broken compiler fails before the slow translation."""
        source = GENERATED / "trial.c"
        source.write_text("#include <Python.h>\nint trial(void) { return Py_IsInitialized(); }\n")
        self.link(self.compile(str(source), [], []), GENERATED / "trial.so")


def combine_sources(sources: list[str]) -> list[str]:
    """Combine the generated C files into a few units of similar size, and return all sources.

    Compiled separately, each module would make the compiler parse 800 KB of common headers again.
    """
    generated = [Path(source) for source in sources if Path(source).parent == GENERATED]
    units: list[list[Path]] = [[] for _ in range(min(UNITS, len(generated)))]
    sizes = [0] * len(units)
    for file in sorted(generated, key=lambda file: (-file.stat().st_size, file.name)):
        smallest = sizes.index(min(sizes))
        units[smallest].append(file)
        sizes[smallest] += file.stat().st_size
    combined = []
    for number, files in enumerate(units):
        unit = GENERATED / f"unit{number}.c"
        unit.write_text("".join(f'#include "{file.name}"\n' for file in files))
        combined.append(str(unit))
    return combined + [source for source in sources if Path(source) not in generated]


def compile_in_parallel(
    compile_one: Callable[[str], list[str]], sources: list[str], jobs: int
) -> list[str]:
    """Compile C files, ``jobs`` at a time, and return the names of the object files.

    A compiler needs about half a gigabyte. A file that fails is tried again alone, because there
    may not have been enough memory for several compilers.
    """

    def attempt(source: str) -> list[str]:
        try:
            return compile_one(source)
        except CompileError:
            return []

    with ThreadPoolExecutor(jobs) as pool:
        results = list(pool.map(attempt, sources))
    return [
        name
        for source, names in zip(sources, results, strict=True)
        for name in names or compile_one(source)
    ]


def build_shared_library(toolchain: Toolchain, extension: Any, jobs: int) -> None:
    """Build the shared library that contains the code of all compiled modules."""
    sources = combine_sources(extension.sources)
    options = extension.extra_compile_args + SHARED_LIBRARY_OPTIONS
    finished = count(1)

    def compile_one(source: str) -> list[str]:
        objects = toolchain.compile(source, extension.include_dirs, options)
        report(f"Compiled {next(finished)} of {len(sources)} C files")
        return objects

    report(f"Compiling {len(sources)} C files, {jobs} at a time")
    objects = compile_in_parallel(compile_one, sources, jobs)
    report("Linking")
    toolchain.link(objects, PACKAGE / DIRECTORY / (SHARED_LIBRARY + SUFFIX))


def build_shims(toolchain: Toolchain, shims: list[Any]) -> dict[str, str]:
    """Build the small libraries through which Python imports modules from the shared library.

    mypyc generates one for each module. They are combined to save compiler runs, except that two
    modules with the same last name need separate libraries: that name determines the entry point.
    Returns the file name of the library for each module.
    """
    libraries: dict[str, str] = {}
    for number in count():
        group = {shim.name.rpartition(".")[2]: shim for shim in shims if shim.name not in libraries}
        if not group:
            break
        source = GENERATED / f"shims{number}.c"
        source.write_text(
            "".join(
                f"#define PyInit___init__ unused_{name}\n"
                f'#include "{Path(shim.sources[0]).relative_to(GENERATED)}"\n'
                "#undef PyInit___init__\n"
                for name, shim in group.items()
            )
        )
        library = f"shims{number}{SUFFIX}"
        objects = toolchain.compile(str(source), [], shims[0].extra_compile_args)
        toolchain.link(objects, PACKAGE / DIRECTORY / library)
        libraries.update({shim.name: library for shim in group.values()})
    return libraries


def build(jobs: int) -> None:
    """Compile the package in the current directory, and write the manifest of the results."""
    GENERATED.mkdir()
    (PACKAGE / DIRECTORY).mkdir()
    toolchain = Toolchain()
    report("Trying the C compiler")
    toolchain.try_out()
    modules = compiled_modules()
    report(f"Translating {len(modules)} modules to C")
    with redirect_stdout(sys.stderr):
        shared, *shims = mypycify(
            [*MYPY_OPTIONS, *map(str, modules)],
            target_dir=str(GENERATED),
            opt_level="1",  # Higher optimization levels take twice as long to compile.
            debug_level="0",
            multi_file=True,
            group_name="kvorum",
        )
    build_shared_library(toolchain, shared, jobs)
    manifest = BuildManifest(SUFFIX, build_shims(toolchain, shims), source_checksums(PACKAGE))
    (PACKAGE / DIRECTORY / MANIFEST).write_text(json.dumps(manifest._asdict()))


def report(progress: str) -> None:
    os.write(sys.stdout.fileno(), f"{progress}\n".encode())


def stop_with_parent() -> None:
    """Kill this process group, including the compilers, when the parent closes standard input."""
    os.read(sys.stdin.fileno(), 1)
    os.killpg(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    Thread(target=stop_with_parent, daemon=True).start()
    try:
        build(jobs=int(sys.argv[1]))
    except CCompilerError as error:
        sys.exit(str(error))  # The compiler has printed the details.
