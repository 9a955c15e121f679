"""Adds compiled extension modules to an installed package.

The files are registered with the installer, so that pip and uv remove them with the package.

The order of the steps makes an interruption harmless at any point. The files are listed in the
installation's ``RECORD`` before they exist. The manifest is written last, and no extension module
is loaded without it.
"""

import csv
import hashlib
import io
import os
import shlex
import stat
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvorum.base.libraries import DIRECTORY, MANIFEST, checksum, parse_manifest
from kvorum.base.operating_system import lock_file, sync_directory, sync_file
from kvorum.compiler.building import Progress, built_libraries
from kvorum.errors import CommandFailed, InUse


def compile_installation(package: Path, progress: Progress, jobs: int | None = None) -> None:
    """Turn a package that pip or uv has installed into the compiled build.

    Raises ``CommandFailed``, or ``InUse`` if another process is compiling the same package.
    """
    record = find_record(package)
    for directory in (package, record.parent):
        if not os.access(directory, os.W_OK):
            raise CommandFailed(
                f"{directory} is not writable. Run `kvorum compile` as the user who installed "
                "kvorum, or reinstall kvorum with the environment variable KVORUM_COMPILE=1."
            )
    try:
        with _locked(package), built_libraries(package, progress, jobs) as built:
            _require_same_source(built, package)
            progress("Installing the compiled modules")
            add_to_record(built, find_record(package))
            copy_libraries(built, package)
    except OSError as error:
        raise CommandFailed(f"the compiled build was not installed: {error}") from error


def find_record(package: Path) -> Path:
    """Return the installer's list of the package's files. Raises ``CommandFailed`` without one."""
    for record in sorted(package.parent.glob("kvorum-*.dist-info/RECORD")):
        if any(row[0] == "kvorum/__init__.py" for row in _rows_of(record)):
            return record
    root = package.parent.parent
    source = root if (root / "pyproject.toml").exists() else "/path/to/kvorum"
    raise CommandFailed(
        f"kvorum runs from {package}, which is an editable installation or was not installed by "
        "pip or uv. Only a regular installation can be compiled. In another virtual "
        f"environment, run `pip install {shlex.quote(f'{source}[compile]')}` and then `kvorum "
        "compile`."
    )


def add_to_record(built: Path, record: Path) -> None:
    """Add the compiled files to ``RECORD``, the list of files that an uninstall removes."""
    rows = {row[0]: row for row in _rows_of(record)}
    for file in sorted(built.iterdir()):
        data = file.read_bytes()
        digest = urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
        name = f"kvorum/{DIRECTORY}/{file.name}"
        rows[name] = [name, f"sha256={digest}", str(len(data))]
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(rows.values())
    draft = record.with_name("RECORD.new")
    _write_new(draft, text.getvalue().encode(), _mode_of(record))
    draft.replace(record)
    sync_directory(record.parent)


def copy_libraries(built: Path, package: Path) -> None:
    """Replace the compiled extension modules of a package with those in ``built``.

    The files get the permissions of the package, whatever the umask is, because nodes often run as
    another user.
    """
    directory = package / DIRECTORY
    directory.mkdir(exist_ok=True)
    directory.chmod(_mode_of(package))
    (directory / MANIFEST).unlink(missing_ok=True)
    sync_directory(directory)
    for old in directory.iterdir():
        old.unlink()
    mode = _mode_of(package / "__init__.py")
    for file in sorted(built.iterdir(), key=lambda file: file.name == MANIFEST):
        _write_new(directory / file.name, file.read_bytes(), mode)
        sync_directory(directory)


def _require_same_source(built: Path, package: Path) -> None:
    for name, expected in parse_manifest(str(built)).sources.items():
        file = package / name
        if not file.exists() or checksum(str(file)) != expected:
            raise CommandFailed(
                f"{file} changed during the compilation, probably because kvorum was upgraded. "
                "Run `kvorum compile` again."
            )


@contextmanager
def _locked(package: Path) -> Iterator[None]:
    """Lock the package directory itself, because a lock file would outlive an uninstall."""
    descriptor = os.open(package, os.O_RDONLY)
    try:
        try:
            lock_file(descriptor)
        except BlockingIOError:
            raise InUse(
                f"another `kvorum compile` process is working on {package}. Wait until it has "
                "finished."
            ) from None
        except OSError:
            # NFS cannot lock a directory. Continue without the lock, because two concurrent
            # compilations only waste time.
            pass
        yield
    finally:
        os.close(descriptor)


def _write_new(file: Path, data: bytes, mode: int) -> None:
    """Replace a file with a new one instead of overwriting it in place.

    A running process may have the old file mapped, or uv may have hard-linked it.
    """
    file.unlink(missing_ok=True)
    with file.open("xb") as stream:
        file.chmod(mode)
        stream.write(data)
        stream.flush()
        sync_file(stream.fileno())


def _rows_of(record: Path) -> list[list[str]]:
    with record.open(encoding="utf-8", newline="") as stream:
        return [row for row in csv.reader(stream) if row]


def _mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)
