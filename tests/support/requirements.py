"""Requirements of tests that a machine may not meet. Each one is checked by actually trying it.

``make test`` must run anywhere, without root and without system packages. A test that needs more
declares it with ``@requires("namespaces")``, or by calling ``require`` in a fixture. If a
requirement is not met, the test is skipped, and listed with the reason at the end of the run. With
``KVORUM_REQUIRE=all``, which CI sets, the test fails instead. This is the only way to skip a test.
``make system-packages`` must install every program that is named here.
"""

import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.compatibility.release_order import COMMITS

REASON_PREFIX = "requires "
HAPROXY = shutil.which("haproxy") or "/usr/sbin/haproxy"
NEWEST_HAPROXY = os.environ.get("KVORUM_TEST_NEWEST_HAPROXY", "/opt/kvorum-haproxy") + "/haproxy"
CONDA_PYTHON = (
    os.environ.get("KVORUM_TEST_CONDA_PYTHON", "/opt/kvorum-conda-python") + "/bin/python"
)
KUBERNETES_PROGRAMS = os.environ.get("KVORUM_TEST_KUBERNETES", "/opt/kvorum-kubernetes") + "/bin"
NODE_MODULES = os.environ.get("KVORUM_TEST_NODE", "/opt/kvorum-node") + "/node_modules"
EVENTSOURCE = f"{NODE_MODULES}/eventsource"
NODE_SUITE_MODULES = (
    os.environ.get("KVORUM_TEST_NODE_SUITES", "/opt/kvorum-node-suites") + "/node_modules"
)
NODE_HTTP_MODULES = NODE_SUITE_MODULES.removesuffix("node_modules") + "http/node_modules"
LAMBDA_FOLDER = os.environ.get("KVORUM_TEST_LAMBDA", "/opt/kvorum-lambda")
LAMBDA_EMULATOR = LAMBDA_FOLDER + "/aws-lambda-rie"
LAMBDA_RUNTIME = LAMBDA_FOLDER + "/node_modules/aws-lambda-ric/bin/index.mjs"
# The variable with the folder of the running control plane (see ``tests/support/kubernetes``).
KUBERNETES_STATE = "KVORUM_TEST_CONTROL_PLANE"

# A check returns why the requirement is not met, or "" if it is met.
Check = Callable[[], str]


def requires(*names: str) -> pytest.MarkDecorator:
    """Mark a test, a class or (as ``pytestmark``) a module as needing all of ``names``."""
    for name in names:
        if name not in CHECKS:
            raise ValueError(f"no requirement is called {name!r}; known: {', '.join(CHECKS)}")
    return pytest.mark.requires(*names)


def require(name: str) -> None:
    """Skip the running test if ``name`` is missing, or fail it with ``KVORUM_REQUIRE=all``."""
    reason = missing(name)
    if not reason:
        return
    text = f"{REASON_PREFIX}{name}: {reason}"
    if everything_is_required():
        pytest.fail(text, pytrace=False)
    pytest.skip(text)


@cache
def missing(name: str) -> str:
    """Return why this machine lacks ``name``, or "" if it has it. The result is cached."""
    return CHECKS[name]()


def everything_is_required() -> bool:
    return os.environ.get("KVORUM_REQUIRE") == "all"


def _try(*command: str) -> str:
    """Run a command, and return its error message, or "" if it succeeded."""
    if shutil.which(command[0]) is None:
        return f"{command[0]} is not installed"
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    if done.returncode == 0:
        return ""
    error_lines = done.stderr.strip().splitlines()
    return error_lines[-1] if error_lines else f"{command[0]} ended with code {done.returncode}"


def _check_tmpfs_mounts() -> str:
    with TemporaryDirectory() as folder:
        return _try("mount", "-t", "tmpfs", "-o", "size=1m", "none", folder) or _try(
            "umount", folder
        )


def _check_loop_mounts(file_system: str = "ext4", size: int = 4 << 20) -> str:
    with TemporaryDirectory() as folder:
        image = Path(folder, "image")
        mounted = Path(folder, "mounted")
        mounted.mkdir()
        with image.open("wb") as file:
            file.truncate(size)
        return (
            _try(f"mkfs.{file_system}", "-q", str(image))
            or _try("mount", "-o", "loop", str(image), str(mounted))
            or _try("umount", str(mounted))
        )


def _check_mariadb() -> str:
    return _try(shutil.which("mariadbd") or "/usr/sbin/mariadbd", "--version")


def _check_uwsgi() -> str:
    """Check that uWSGI's plugin was built for this Python, because it loads this environment."""
    command = ("uwsgi", "--plugin", "python3", "--python-version")
    if problem := _try(*command):
        return problem
    version = subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()
    is_same = version.startswith(f"{sys.version_info.major}.{sys.version_info.minor}.")
    return "" if is_same else f"its plugin is for Python {version}, not for this one"


def _check_history() -> str:
    """Check that Git has the code of all earlier releases."""
    trees = (f"{commit}:src" for commit in COMMITS.values())
    problem = _try("git", "-C", str(Path(__file__).parents[2]), "rev-parse", *trees)
    advice = "use a full Git clone, or run `git fetch --unshallow` in a shallow one"
    return problem and f"cannot read earlier releases ({problem}); {advice}"


def _runs(*commands: str) -> Check:
    """Return a check that runs the commands in order, and stops at the first failure."""
    return lambda: next(filter(None, (_try(*command.split()) for command in commands)), "")


CHECKS: dict[str, Check] = {
    "linux": lambda: "" if sys.platform == "linux" else "this system is not Linux",
    "glibc": lambda: "" if platform.libc_ver()[0] == "glibc" else "the C library is not glibc",
    "root": lambda: "" if os.geteuid() == 0 else "the tests do not run as root",
    "history": _check_history,
    "namespaces": _runs("unshare --net ip link set lo up"),
    "packet-filter": _runs("iptables --version", "nsenter --version"),
    "tmpfs-mounts": _check_tmpfs_mounts,
    "loop-mounts": _check_loop_mounts,
    "xfs": lambda: _check_loop_mounts("xfs", 300 << 20),
    "btrfs": lambda: _check_loop_mounts("btrfs", 128 << 20),
    "fuse": _runs("pkg-config fuse3", "test -w /dev/fuse"),
    "bash": _runs("/bin/bash --version"),
    "compiler": _runs("gcc --version"),
    "go": _runs("go version"),
    "node": _runs("node --version"),
    "eventsource": lambda: _try("node", "-e", "require(process.argv[1])", EVENTSOURCE),
    "event-source-replacements": _runs(f"test -d {NODE_MODULES}/event-source-polyfill"),
    "node-suites": lambda: _try(f"{NODE_SUITE_MODULES}/.bin/mocha", "--version"),
    "node-http-libraries": lambda: _try(
        "node", "-e", "require(process.argv[1])", f"{NODE_HTTP_MODULES}/undici"
    ),
    # The emulator cannot be tried, because it starts its server even with --help.
    "lambda-emulator": lambda: (
        _try("node", "--check", LAMBDA_RUNTIME)
        if shutil.which(LAMBDA_EMULATOR)
        else "run scripts/lambda-emulator"
    ),
    "mariadb": _check_mariadb,
    "redis": _runs("redis-server --version"),
    "haproxy": lambda: _try(HAPROXY, "-v"),
    "newest-haproxy": lambda: _try(NEWEST_HAPROXY, "-v"),
    "conda-python": lambda: _try(CONDA_PYTHON, "--version"),
    "kubernetes": lambda: _try(f"{KUBERNETES_PROGRAMS}/helm", "version"),
    "control-plane": lambda: (
        "" if KUBERNETES_STATE in os.environ else "run python -m tests.support.kubernetes"
    ),
    "uwsgi": _check_uwsgi,
    "bdb": lambda: "" if find_spec("berkeleydb") else "the package berkeleydb is not installed",
    # wrk cannot be tried, because it has no option that does nothing and exits with 0.
    "wrk": lambda: "" if shutil.which("wrk") else "wrk is not installed",
    "chromium": _runs("chromium --version", "chromedriver --version"),
    "actionlint": _runs("actionlint --version"),
    "prometheus": _runs("prometheus --version"),
    "promtool": _runs("promtool --version"),
    "systemd-analyze": _runs("systemd-analyze --version"),
}
