"""The mechanics of ``kvorum compile`` and ``KVORUM_COMPILE=1``, on wheels that are built here.

To keep the tests quick, the wheels list only two modules for compilation, and the environments
use the dependencies of the environment that runs the tests.
"""

import json
import os
import shutil
import signal
import site
import stat
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from kvorum import __version__
from kvorum.compiler import installing
from kvorum.errors import CommandFailed
from tests.support.processes.installations import Environment, copy_working_tree
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = [requires("compiler"), pytest.mark.timeout(600)]

SHORT_LIST = '\nCOMPILED.clear()\nCOMPILED["base"] = "counters fault_points"\n'
SHOW_FILE = "import kvorum.base.counters; print(kvorum.base.counters.__file__)"


def build_wheel(source: Path, target: Path, **variables: str) -> Path:
    command = [sys.executable, "-m", "pip", "wheel", "-q", "--no-deps", "--no-build-isolation"]
    subprocess.run([*command, "-w", target, source], env=os.environ | variables, check=True)
    [wheel] = target.glob("*.whl")
    return wheel


def append(file: Path, text: str) -> None:
    content = file.read_text()
    file.unlink()  # uv links installed files to its cache.
    file.write_text(content + text)


def install(wheel: Path, folder: Path, installer: str = "pip") -> Environment:
    environment = Environment(folder / "environment")
    install_into(environment, wheel, installer)
    (environment.site_packages / "dependencies.pth").write_text("\n".join(site.getsitepackages()))
    return environment


def install_into(environment: Environment, wheel: Path, installer: str) -> None:
    options = ["--no-compile"] if installer == "pip" else []
    getattr(environment, installer)("install", "--no-deps", "--no-index", *options, wheel)


def is_compiled(environment: Environment) -> bool:
    """Return whether compiled libraries are in use, and check that ``--version`` agrees."""
    uses_library = environment.run(environment.python, "-c", SHOW_FILE).endswith(".so\n")
    assert ("(compiled)" if uses_library else "(pure Python)") in environment.version()
    return uses_library


def fake_compiler(folder: Path, script: str, monkeypatch) -> None:
    file = folder / "fake-cc"
    file.write_text(f"#!/bin/sh\n{script}\n")
    file.chmod(0o755)
    monkeypatch.setenv("CC", str(file))


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    folder = copy_working_tree(tmp_path_factory.mktemp("source"))
    append(folder / "src/kvorum/compiler/modules.py", SHORT_LIST)
    # Only a development version changes with the source, so use one even in a release.
    module = folder / "src/kvorum/__init__.py"
    module.write_text(module.read_text().replace(f'"{__version__}"', '"9.0.0.dev0"'))
    return folder


@pytest.fixture(scope="module")
def wheel(source, tmp_path_factory):
    return build_wheel(source, tmp_path_factory.mktemp("wheel"))


@pytest.fixture(scope="module")
def compiled_wheel(source, tmp_path_factory):
    return build_wheel(source, tmp_path_factory.mktemp("compiled"), KVORUM_COMPILE="1")


@pytest.fixture(scope="module")
def newer_wheel(source, tmp_path_factory):
    folder = tmp_path_factory.mktemp("newer")
    shutil.copytree(source, folder / "source")
    append(folder / "source/src/kvorum/base/counters.py", "# newer\n")
    return build_wheel(folder / "source", folder)


def test_pure_and_compiled_wheels_have_the_same_version(wheel, compiled_wheel, newer_wheel):
    assert wheel.name.endswith("-py3-none-any.whl")
    assert not compiled_wheel.name.endswith("-any.whl")
    pure, compiled, newer = (
        file.name.split("-")[1] for file in (wheel, compiled_wheel, newer_wheel)
    )
    assert pure == compiled != newer


def test_compiled_wheel_needs_no_compilation(compiled_wheel, tmp_path):
    environment = install(compiled_wheel, tmp_path)
    assert is_compiled(environment)
    assert json.loads(environment.run(environment.kvorum, "compile", "--json"))["changed"] is False


def test_wheel_build_does_not_silently_skip_requested_compilation(source, tmp_path, capfd):
    with pytest.raises(subprocess.CalledProcessError):
        build_wheel(source, tmp_path, KVORUM_COMPILE="1", CC="no-such-compiler")
    assert "no C compiler called no-such-compiler" in capfd.readouterr().err


@pytest.mark.parametrize("installer", ["pip", "uv"])
def test_upgrade_and_uninstall_remove_the_compiled_modules(installer, wheel, newer_wheel, tmp_path):
    environment = install(wheel, tmp_path, installer)
    # This process stands for a running node that imports another module later.
    program = f"import kvorum; print(flush=True); input(); {SHOW_FILE}"
    with subprocess.Popen(
        [environment.python, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as running:
        running.stdout.readline()
        command = [environment.kvorum, "compile"]
        result = subprocess.run(command, capture_output=True, text=True, umask=0o077, check=False)
        assert running.communicate(b"\n")[0].endswith(b"counters.py\n")
    assert result.returncode == 0, result.stderr
    assert "Translating 2 modules" in result.stderr
    assert "Compiled 1 of " in result.stderr
    assert is_compiled(environment)
    libraries = environment.package / "_compiled"
    mode = stat.S_IMODE((environment.package / "__init__.py").stat().st_mode)
    assert {stat.S_IMODE(file.stat().st_mode) for file in libraries.iterdir()} == {mode}
    assert libraries.stat().st_mode == environment.package.stat().st_mode

    compiled = shutil.copytree(environment.site_packages, tmp_path / "compiled")
    install_into(environment, newer_wheel, installer)
    assert not libraries.exists()
    assert environment.version().endswith("(pure Python)\n")

    shutil.rmtree(environment.site_packages)
    compiled.rename(environment.site_packages)
    getattr(environment, installer)("uninstall", "kvorum", *(["-y"] if installer == "pip" else []))
    assert not libraries.exists()


@pytest.mark.parametrize(
    ("pattern", "content", "reason"),
    [
        ("base/counters.py", None, "counters.py has changed"),
        ("base/config.py", None, "config.py has changed"),
        ("_compiled/manifest.json", '{"suffix": ', "incomplete or damaged"),
        ("_compiled/kvorum__mypyc*", "not a library", "cannot be loaded"),
    ],
)
def test_stale_or_damaged_compiled_modules_are_not_loaded(
    pattern, content, reason, compiled_wheel, tmp_path
):
    environment = install(compiled_wheel, tmp_path, "uv")
    [file] = environment.package.glob(pattern)
    file.write_text(content or file.read_text() + "# changed\n")
    assert not is_compiled(environment)
    assert reason in environment.version()


def test_compiler_error_is_shown_and_changes_nothing(wheel, tmp_path, monkeypatch):
    environment = install(wheel, tmp_path, "uv")
    script = 'case "$*" in *unit0.c*) echo "unit0.c:1: error: broken" >&2; exit 1;; esac\n'
    fake_compiler(tmp_path, script + 'exec gcc "$@" -O0', monkeypatch)
    assert "unit0.c:1: error: broken" in environment.run(environment.kvorum, "compile", code=1)
    assert not (environment.package / "_compiled").exists()
    assert not is_compiled(environment)


def test_compiled_modules_that_fail_the_check_are_not_installed(wheel, tmp_path, monkeypatch):
    environment = install(wheel, tmp_path, "uv")
    fake_compiler(tmp_path, 'while [ "$1" != -o ]; do shift; done; echo junk > "$2"', monkeypatch)
    assert "failed its check" in environment.run(environment.kvorum, "compile", code=1)
    assert not (environment.package / "_compiled").exists()


@contextmanager
def stalled_compilation(environment, folder, monkeypatch):
    """Yield a running ``kvorum compile`` and its compiler process, which never finishes."""
    pid_file = folder / "compiler.pid"
    fake_compiler(folder, f"echo $$ > {pid_file}; exec sleep 600", monkeypatch)
    (folder / "temporary").mkdir()
    monkeypatch.setenv("TMPDIR", str(folder / "temporary"))
    with subprocess.Popen([environment.kvorum, "compile"]) as process:
        try:
            wait_until(lambda: pid_file.exists() and pid_file.read_text(), "no compiler started")
            yield process, psutil.Process(int(pid_file.read_text()))
        finally:
            process.kill()


def has_exited(process: psutil.Process) -> bool:
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_interruption_stops_the_compiler_and_changes_nothing(number, wheel, tmp_path, monkeypatch):
    environment = install(wheel, tmp_path, "uv")
    with stalled_compilation(environment, tmp_path, monkeypatch) as (process, compiler):
        process.send_signal(number)
        code = process.wait()
        wait_until(lambda: has_exited(compiler), "the compiler is still running")
    if number != signal.SIGKILL:
        assert code == 130
        assert not list((tmp_path / "temporary").iterdir())
    assert not is_compiled(environment)


def test_second_compilation_is_refused_while_one_runs(wheel, tmp_path, monkeypatch):
    environment = install(wheel, tmp_path, "uv")
    with stalled_compilation(environment, tmp_path, monkeypatch):
        assert "another `kvorum compile`" in environment.run(environment.kvorum, "compile", code=6)


def test_upgrade_during_compilation_is_noticed(compiled_wheel, wheel, tmp_path, monkeypatch):
    built = install(compiled_wheel, tmp_path / "compiled", "uv").package / "_compiled"
    package = install(wheel, tmp_path, "uv").package

    @contextmanager
    def build_while_upgrading(*_):
        append(package / "base/counters.py", "# newer\n")
        yield built

    monkeypatch.setattr(installing, "built_libraries", build_while_upgrading)
    with pytest.raises(CommandFailed, match="changed during the compilation"):
        installing.compile_installation(package, lambda step: None)
    assert not (package / "_compiled").exists()


def test_read_only_installation_is_refused_at_once(wheel, tmp_path, monkeypatch):
    package = install(wheel, tmp_path, "uv").package
    monkeypatch.setattr(os, "access", lambda path, mode: mode != os.W_OK)  # Root can always write.
    with pytest.raises(CommandFailed, match=r"not writable.*user who installed"):
        installing.compile_installation(package, pytest.fail)
