"""The differences between Linux, macOS and Windows.

Nodes run on Linux and macOS. Clients, the client commands and the simulated test cluster also run
on Windows. Code that needs a call which one of these systems lacks uses a function of this module.
Linux's newer calls can be missing too, from a Python that was built for an old C library, as those
of conda-forge and uv are. Test for such a call itself, not for the system.

Every command imports this module. To keep startup fast, modules that are slow to import are
imported inside the functions that need them. So are modules that do not exist on every system.
"""

import errno
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from kvorum.errors import SettingsInvalid

if TYPE_CHECKING:
    import socket
    from asyncio import AbstractEventLoop

IS_POSIX: Final = hasattr(os, "fork")
PROC: Final = "/proc"  # This file system exists only on Linux.
# The terminal of this process, which can be read even if standard input is a pipe.
TERMINAL_DEVICE: Final = "/dev/tty" if IS_POSIX else "CON"
# Flags of os.open that Windows lacks.
O_DIRECTORY: Final[int] = getattr(os, "O_DIRECTORY", 0)
O_NOFOLLOW: Final[int] = getattr(os, "O_NOFOLLOW", 0)
_RWF_NOWAIT: Final[int] = getattr(os, "RWF_NOWAIT", 0)

# macOS reports no hard limit on open files, but may refuse a soft limit above this one (OPEN_MAX).
MACOS_OPEN_FILES_MAX: Final = 10_240
MACOS_PATH_BYTES_MAX: Final = 1024
# Linux's requests for the attributes of a file, and the attribute that ``chattr +C`` sets.
FS_IOC_GETFLAGS: Final = 0x80086601
FS_IOC_SETFLAGS: Final = 0x40086602
FS_NOCOW_FL: Final = 0x00800000
M_ARENA_MAX: Final = -8  # A parameter of glibc's mallopt.
READ_AHEAD_BYTES: Final = 128 << 10  # Linux may ignore the rest of a larger request.
INSTALL_COMPILER: Final = (
    "xcode-select --install" if sys.platform == "darwin" else "on Debian: apt-get install gcc"
)


def require_posix(action: str) -> None:
    """Raise ``SettingsInvalid`` on Windows. ``action`` names the command or class that was used."""
    if not IS_POSIX:
        raise SettingsInvalid(
            f"{action} needs Linux or macOS. On Windows, run it in WSL or in a container. The "
            "clients and commands such as `kvorum get` work on Windows, and can connect to "
            "nodes that run in WSL or in a container."
        )


def elapsed_us() -> int:
    """Return a monotonic time that keeps counting while the machine is suspended.

    On Linux and macOS, ``time.monotonic`` stops during that time.
    """
    if sys.platform == "win32" or not IS_POSIX:
        return time.monotonic_ns() // 1000
    else:
        # macOS has no CLOCK_BOOTTIME, but its CLOCK_MONOTONIC has the same meaning.
        return time.clock_gettime_ns(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)) // 1000


def enable_terminal_styles() -> None:
    """Make a Windows console interpret the escape sequences for colors and progress lines."""
    if sys.platform == "win32":
        import ctypes
        import msvcrt
        from ctypes import wintypes

        virtual_terminal_processing = 4
        kernel, mode = ctypes.WinDLL("kernel32"), wintypes.DWORD()
        for descriptor in filter(os.isatty, (1, 2)):
            handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
            if kernel.GetConsoleMode(handle, ctypes.byref(mode)):
                kernel.SetConsoleMode(handle, mode.value | virtual_terminal_processing)


def is_in_foreground() -> bool:
    """Return whether a terminal sends Ctrl-C to this process and its children."""
    if sys.platform == "win32":
        return True
    else:
        try:
            with open(TERMINAL_DEVICE, "rb") as terminal:
                return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
        except OSError:
            return False  # The process has no terminal.


def limit_malloc_arenas(count: int) -> None:
    """Make new threads share this many of glibc's heaps, unless ``MALLOC_ARENA_MAX`` is set."""
    if sys.platform == "linux" and "MALLOC_ARENA_MAX" not in os.environ:
        import ctypes

        # musl has neither arenas nor this function.
        if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
            mallopt(M_ARENA_MAX, count)


def release_free_memory() -> None:
    """Return the unused pages of glibc's heaps to the system. Elsewhere, do nothing."""
    if sys.platform == "linux":
        import ctypes

        if malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
            malloc_trim(0)


# Files


def sync_file(descriptor: int) -> None:
    """Write a file's data and metadata to stable storage, so that they survive a power loss."""
    if sys.platform == "darwin":
        import fcntl

        # On macOS, fsync leaves the data in the drive's volatile cache.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Fall back to fsync only if the file system does not support the full sync, like some
            # network file systems. Any other error may mean that data was lost, and a successful
            # fsync could hide that.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Like ``sync_file``, but skip metadata such as timestamps where the system can."""
    if sys.platform == "linux" and IS_POSIX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Write a directory's entries to stable storage. Windows has no call for this."""
    if sys.platform != "win32" and IS_POSIX:
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        except PermissionError:
            # The user may be allowed to create files in the directory but not to open it. Sync all
            # file systems in that case.
            os.sync()
            return
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)


def flush_drive_cache(descriptor: int) -> None:
    """Flush the write cache of the drive that holds this file.

    Only macOS needs this step to make the plain ``fsync`` of a library durable. Elsewhere ``fsync``
    flushes the drive's cache itself.
    """
    if sys.platform == "darwin":
        sync_file(descriptor)


def drop_cached_pages(descriptor: int) -> None:
    """Evict a synced file from the page cache. This does nothing on systems other than Linux."""
    if sys.platform == "linux":
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def disable_read_ahead(descriptor: int) -> None:
    """Keep Linux from reading more of an open file than it is asked for."""
    if sys.platform == "linux":
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_RANDOM)


def read_ahead(descriptor: int, offset: int, size: int) -> None:
    """Bring a part of a file into the page cache. Only Linux does so without waiting."""
    for start in range(offset, offset + size, READ_AHEAD_BYTES):
        length = min(READ_AHEAD_BYTES, offset + size - start)
        if sys.platform == "linux":
            os.posix_fadvise(descriptor, start, length, os.POSIX_FADV_WILLNEED)
        elif sys.platform != "win32":
            os.pread(descriptor, length, start)


def read_cached(descriptor: int, buffer: bytearray, offset: int) -> bool:
    """Fill a buffer from a file if that needs no disk, and return whether it was possible.

    It never is without Linux's ``RWF_NOWAIT``, which some file systems lack too. A failed attempt
    may start to read the missing pages, which ``disk_reads`` counts.
    """
    if sys.platform == "linux" and _RWF_NOWAIT:
        try:
            return os.preadv(descriptor, [buffer], offset, _RWF_NOWAIT) == len(buffer)
        except (OSError, NotImplementedError):
            return False
    return False


def disk_reads() -> int:
    """Return a number that grows when this thread (on macOS, this process) reads from a disk."""
    if sys.platform == "win32":
        return 0
    else:
        import resource

        usage = resource.getrusage(getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF))
        return usage.ru_majflt + usage.ru_inblock


def lock_file(descriptor: int, *, shared: bool = False) -> None:
    """Take an advisory lock on an open file, without waiting. Closing the file releases the lock.

    Raises ``BlockingIOError`` if a conflicting lock is held, and another ``OSError`` if the file
    system has no locks.
    """
    if sys.platform == "win32":
        _lock_windows_file(descriptor, shared)
    elif IS_POSIX:
        import fcntl

        fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    else:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))


if sys.platform == "win32":

    def _lock_windows_file(descriptor: int, shared: bool) -> None:
        """Call ``LockFileEx``, because ``msvcrt.locking`` has no shared locks."""
        import ctypes
        import msvcrt
        from ctypes import wintypes

        class Overlapped(ctypes.Structure):
            _fields_ = (
                ("Internal", ctypes.c_void_p),
                ("InternalHigh", ctypes.c_void_p),
                ("Offset", wintypes.DWORD),
                ("OffsetHigh", wintypes.DWORD),
                ("hEvent", wintypes.HANDLE),
            )

        fail_immediately, exclusive, lock_violation = 1, 2, 33
        # Windows blocks access to locked bytes, so lock one far beyond the end of the file.
        position = Overlapped(OffsetHigh=1 << 30)
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
        flags = fail_immediately | (0 if shared else exclusive)
        kernel = ctypes.WinDLL("kernel32", use_last_error=True)
        if not kernel.LockFileEx(handle, flags, 0, 1, 0, ctypes.byref(position)):
            code = ctypes.get_last_error()
            if code == lock_violation:
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
            raise ctypes.WinError(code)


def create_private(
    path: str | os.PathLike[str], flags: int, like: str | os.PathLike[str] | None = None
) -> int:
    """Create a file that only its owner and administrators can access, and return its descriptor.

    ``flags`` are those of ``os.open``. If the file ``like`` is given, the new file gets its
    permissions instead. Raises ``FileExistsError`` if the path exists.
    """
    if sys.platform == "win32":
        from kvorum.base.windows_files import create_file

        return create_file(path, flags, like)
    else:
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            if like is not None and IS_POSIX:
                _copy_permissions(like, descriptor)
        except BaseException:
            os.close(descriptor)
            raise
        return descriptor


def free_disk_bytes(path: str | os.PathLike[str]) -> int:
    """Return the space that is available on the file system of a path. Raises ``OSError``."""
    import shutil

    return shutil.disk_usage(path).free


def file_system_type(path: str | os.PathLike[str]) -> str:
    """Return Linux's name for the file system of a path, such as "xfs", or "" if it is unknown."""
    # The device number would not do, because each subvolume of btrfs has its own.
    with suppress(OSError), _opened(path) as descriptor:
        with open(f"{PROC}/self/fdinfo/{descriptor}", "rb") as file:
            mount_id = [line.split()[1] for line in file if line.startswith(b"mnt_id:")]
        with open(f"{PROC}/self/mountinfo", "rb") as file:
            for fields in map(bytes.split, file):
                if fields[:1] == mount_id:
                    return os.fsdecode(fields[fields.index(b"-") + 1])
    return ""


def copies_on_write(path: str | os.PathLike[str]) -> bool:
    """Return whether a file or folder is on btrfs, and lacks the attribute of ``chattr +C``."""
    if sys.platform == "linux" and file_system_type(path) == "btrfs":
        with suppress(OSError), _opened(path) as descriptor:
            return not _attributes_of(descriptor) & FS_NOCOW_FL
    return False


def disable_copy_on_write(folder: str | os.PathLike[str]) -> None:
    """Make btrfs overwrite the future files of a folder in place, if this user may do so."""
    if sys.platform == "linux" and copies_on_write(folder):
        import fcntl

        with suppress(OSError), _opened(folder) as descriptor:
            attributes = _attributes_of(descriptor) | FS_NOCOW_FL
            fcntl.ioctl(descriptor, FS_IOC_SETFLAGS, attributes.to_bytes(4, sys.byteorder))


if sys.platform == "linux":

    def _attributes_of(descriptor: int) -> int:
        import fcntl

        return int.from_bytes(fcntl.ioctl(descriptor, FS_IOC_GETFLAGS, bytes(4)), sys.byteorder)


@contextmanager
def _opened(path: str | os.PathLike[str]) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def path_of_descriptor(descriptor: int) -> str:
    """Return the current path of an open file. Raises ``OSError`` if the path is not available."""
    if sys.platform == "darwin":
        import fcntl

        path = fcntl.fcntl(descriptor, fcntl.F_GETPATH, bytes(MACOS_PATH_BYTES_MAX))
        return os.fsdecode(path.partition(b"\0")[0])
    else:
        return os.readlink(f"{PROC}/self/fd/{descriptor}")


@contextmanager
def private_file(data: bytes) -> Iterator[str]:
    """Yield the path of a temporary file with ``data``, for a library that reads only files.

    Where possible, the file exists only in memory, so that no folder needs to be writable.
    Otherwise it is on disk, readable only by this user, so secrets in it should be encrypted.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        with open(os.memfd_create("kvorum"), "wb") as file:
            file.write(data)
            file.flush()
            yield f"{PROC}/self/fd/{file.fileno()}"
    else:
        from tempfile import TemporaryDirectory

        with TemporaryDirectory(prefix="kvorum-") as directory:
            path = os.path.join(directory, "private")
            with open(path, "wb") as file:
                file.write(data)
            yield path


def raise_open_files_limit() -> int:
    """Raise this process's limit on open files as far as allowed, and return the new limit."""
    if sys.platform == "win32":
        raise NotImplementedError("nodes do not run on Windows")
    else:
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # Linux refuses the hard limit if fs.nr_open was lowered after the process had started.
        candidates = [] if hard == resource.RLIM_INFINITY else [hard]
        if sys.platform == "darwin" and soft < MACOS_OPEN_FILES_MAX:
            candidates.append(MACOS_OPEN_FILES_MAX)
        for limit in candidates:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
                return limit
        return soft


# Users


def user_id() -> int:
    """Return the effective user id of this process, or -1 on Windows, which has no such ids."""
    if sys.platform != "win32" and IS_POSIX:
        return os.geteuid()
    return -1


def user_name(uid: int) -> str:
    """Return the name of a user, or the id as text if the name is unknown."""
    if sys.platform != "win32" and IS_POSIX:
        import pwd

        with suppress(KeyError):
            return pwd.getpwuid(uid).pw_name
    return str(uid)


def change_owner(descriptor: int, uid: int, gid: int) -> None:
    """Change the owner and group of an open file. This does nothing on Windows."""
    if sys.platform != "win32" and IS_POSIX:
        os.fchown(descriptor, uid, gid)


# Sockets and event loops


def bind_server_socket(server: "socket.socket", address: tuple[object, ...]) -> None:
    """Bind a socket, even if old connections are in TIME_WAIT, but not if the port is in use."""
    import socket

    if sys.platform == "darwin" and address[1] and str(address[0]).startswith(("127.", "::1")):
        # With SO_REUSEADDR, macOS would allow this address although another program listens on all
        # addresses, and the socket would take over that program's local clients.
        with socket.socket(server.family) as probe:
            probe.settimeout(1)
            if probe.connect_ex(address) == 0:
                raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind(address)


def enable_keepalive(connection: "socket.socket") -> None:
    """Have the kernel close a connection after a minute of silence and four unanswered probes."""
    import socket

    if sys.platform == "darwin":
        idle_option = socket.TCP_KEEPALIVE
    else:
        idle_option = socket.TCP_KEEPIDLE
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, idle_option, 60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 15)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4)


def new_event_loop() -> "AbstractEventLoop":
    """Return the fastest event loop of this system. uvloop does not exist on Windows."""
    if sys.platform != "win32" and IS_POSIX:
        import uvloop

        return uvloop.new_event_loop()
    import asyncio

    return asyncio.new_event_loop()


# Processes


def usable_cores() -> int:
    """Return the number of processor cores that this process may run on."""
    if sys.platform == "linux" and IS_POSIX:
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def resident_memory_bytes() -> int:
    """Return the physical memory that this process uses, or 0 if that is unknown."""
    with suppress(OSError):  # The process may have run out of file descriptors.
        import psutil

        with suppress(psutil.Error):
            return int(psutil.Process().memory_info().rss)
    return 0


def busy_seconds(pid: int) -> float:
    """Return the CPU time of a process. On Linux, add the time that it has waited for a core.

    Returns 0 if the process does not exist or the system does not report the time.
    """
    import psutil

    seconds = 0.0
    with suppress(OSError, psutil.Error):
        times = psutil.Process(pid).cpu_times()
        seconds = times.user + times.system
        threads = f"{PROC}/{pid}/task"  # psutil has no call for the waiting time.
        for thread in os.listdir(threads):
            with suppress(OSError), open(f"{threads}/{thread}/schedstat", "rb") as file:
                seconds += int(file.read().split()[1]) / 1e9
    return seconds


def has_file_open(pid: int, path: str | os.PathLike[str]) -> bool:
    """Return whether a process exists, may be inspected by this user, and has a file open."""
    import psutil

    with suppress(OSError, ValueError, psutil.Error):  # A negative pid raises ValueError.
        for file in psutil.Process(pid).open_files():
            with suppress(FileNotFoundError):  # The file may have been deleted in the meantime.
                if os.path.samefile(file.path, path):
                    return True
    return False


@contextmanager
def interrupts_deferred() -> Iterator[None]:
    """Defer Ctrl-C until the end of the block. This does nothing on Windows.

    A process that is started inside the block defers Ctrl-C until it calls ``accept_interrupts``.
    """
    if sys.platform != "win32" and IS_POSIX:
        import signal

        before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            yield
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)
    else:
        yield


def accept_interrupts() -> None:
    """Let Ctrl-C reach a process that was started inside ``interrupts_deferred``."""
    if sys.platform != "win32" and IS_POSIX:
        import signal

        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


@contextmanager
def main_thread_interrupter(on_interrupt: Callable[[], None]) -> Iterator[Callable[[], None]]:
    """Yield a function that makes the main thread run ``on_interrupt``, even in a blocking call.

    The function does nothing on Windows, or if the block is entered in another thread.
    """
    import signal
    import threading

    is_main = threading.current_thread() is threading.main_thread()
    if sys.platform != "win32" and IS_POSIX and is_main:
        # Unlike SIGALRM, SIGURG is rarely used by applications, and is ignored by default.
        thread, number = threading.get_ident(), signal.SIGURG
        previous = signal.signal(number, lambda number, frame: on_interrupt())
        try:
            yield lambda: signal.pthread_kill(thread, number)
        finally:
            signal.signal(number, previous)
    else:
        yield lambda: None


def reset_signals_after_fork(numbers: list[int], reset: Callable[[], None]) -> None:
    """Call ``reset`` in each forked child, and defer these signals until it has returned."""
    if sys.platform != "win32" and IS_POSIX:
        import signal
        import threading

        saved = threading.local()

        def block() -> None:
            saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

        def unblock() -> None:
            signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

        os.register_at_fork(after_in_child=reset)
        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=unblock)


def _copy_permissions(source: str | os.PathLike[str], descriptor: int) -> None:
    """Give an open file the mode of ``source``, and its owner and group if that is allowed."""
    if sys.platform != "win32":
        status = os.stat(source)
        mode = status.st_mode & 0o777
        try:
            os.fchown(descriptor, status.st_uid if os.geteuid() == 0 else -1, status.st_gid)
        except OSError:
            mode &= ~0o070  # The group's permissions must not pass to another group.
        if os.fstat(descriptor).st_mode & 0o777 != mode:
            os.fchmod(descriptor, mode)
