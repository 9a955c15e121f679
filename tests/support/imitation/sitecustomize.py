"""Imitates the system named by ``IMITATED_SYSTEM``, by removing the Linux features that it lacks.

Python runs this file at startup if its directory is in PYTHONPATH. The imitation reveals calls that
do not exist on ``darwin`` or ``win32``. It cannot show how those systems' kernels behave.
"""

# These modules choose their implementation when they are imported, so they must see Linux.
import asyncio  # noqa: F401
import builtins
import ctypes  # noqa: F401
import errno
import fcntl
import io
import mmap
import os
import resource
import select
import selectors
import shutil
import signal
import socket
import subprocess  # noqa: F401
import sys
import sysconfig
import urllib.request  # noqa: F401
import weakref
from types import SimpleNamespace

import psutil

F_GETPATH, F_FULLFSYNC = 50, 51
OPEN_MAX = 10_240


def remove(module, names):
    for name in names.split():
        if hasattr(module, name):
            delattr(module, name)


def refuse_proc(path):
    if str(path).startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(path))


def without_proc(function):
    def call(path, *arguments, **options):
        refuse_proc(path)
        return function(path, *arguments, **options)

    return call


def remove_linux():
    def audit(event, arguments):
        if event in ("open", "os.listdir", "os.scandir"):
            refuse_proc(arguments[0])

    sysconfig.get_config_vars()
    psutil.PROCFS_PATH = "//proc"  # psutil works on all systems, so it keeps its access.
    remove(os, "sched_getaffinity sched_setaffinity fdatasync posix_fadvise posix_fallocate")
    remove(os, "memfd_create eventfd pipe2 pidfd_open")
    remove(socket, "TCP_INFO TCP_CORK TCP_QUICKACK TCP_USER_TIMEOUT MSG_MORE")
    remove(resource, "prlimit")
    sys.addaudithook(audit)
    os.stat, os.readlink = without_proc(os.stat), without_proc(os.readlink)


def imitate_macos():
    linux_fcntl, linux_readlink, linux_fsync = fcntl.fcntl, os.readlink, os.fsync
    linux_getrlimit, linux_setrlimit = resource.getrlimit, resource.setrlimit

    def macos_fcntl(descriptor, command, *arguments):
        if command == F_FULLFSYNC:
            return linux_fsync(descriptor)
        if command == F_GETPATH:
            path = os.fsencode(linux_readlink(f"/proc/self/fd/{descriptor}"))
            return path.ljust(len(arguments[0]), b"\0")
        return linux_fcntl(descriptor, command, *arguments)

    def getrlimit(kind):
        soft, hard = linux_getrlimit(kind)
        return soft, resource.RLIM_INFINITY if kind == resource.RLIMIT_NOFILE else hard

    def setrlimit(kind, limits):
        if kind == resource.RLIMIT_NOFILE and limits[1] == resource.RLIM_INFINITY:
            if not 0 <= limits[0] <= max(OPEN_MAX, linux_getrlimit(kind)[0]):
                raise ValueError("current limit exceeds maximum limit")
            limits = (limits[0], linux_getrlimit(kind)[1])
        linux_setrlimit(kind, limits)

    remove_linux()
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    del socket.TCP_KEEPIDLE
    fcntl.F_GETPATH, fcntl.F_FULLFSYNC, fcntl.fcntl = F_GETPATH, F_FULLFSYNC, macos_fcntl
    resource.getrlimit, resource.setrlimit = getrlimit, setrlimit
    sys.platform = "darwin"


def protect_open_files():
    """Refuse to remove, rename or replace a file that this process has open, as Windows does."""
    linux_open, paths = io.open, weakref.WeakKeyDictionary()

    def tracked_open(file, *arguments, **options):
        opened = linux_open(file, *arguments, **options)
        if not isinstance(file, int):
            paths[opened] = os.path.abspath(file)
        return opened

    def audit(event, arguments):
        for path in arguments[: {"os.remove": 1, "os.rename": 2}.get(event, 0)]:
            if os.path.abspath(path) in [name for file, name in paths.items() if not file.closed]:
                raise PermissionError(errno.EACCES, "The file is in use", os.fspath(path))

    builtins.open = io.open = tracked_open
    sys.addaudithook(audit)


def imitate_windows():
    """Keep ``sys.platform`` unchanged, or Python would import Windows-only modules."""
    linux_statvfs = os.statvfs

    class Winsock(socket.socket):
        def connect_ex(self, address):
            code = super().connect_ex(address)
            return errno.EWOULDBLOCK if code == errno.EINPROGRESS else code

    def disk_usage(path):
        found = linux_statvfs(path)
        return SimpleNamespace(free=found.f_bavail * found.f_frsize)

    remove_linux()
    protect_open_files()
    for name in ("fcntl", "grp", "isal", "pwd", "resource", "termios", "uvloop"):
        sys.modules[name] = None
    remove(os, "fork register_at_fork pread pwrite statvfs sync sysconf killpg")
    remove(os, "O_CLOEXEC O_DIRECTORY O_NOCTTY O_NOFOLLOW geteuid chown fchown")
    remove(signal, "SIGHUP SIGKILL SIGSTOP SIGCONT SIGALRM pthread_sigmask")
    remove(select, "epoll poll PIPE_BUF")
    remove(mmap, "MAP_ANONYMOUS MAP_PRIVATE PROT_READ")
    remove(socket, "MSG_DONTWAIT TCP_KEEPIDLE TCP_KEEPINTVL TCP_KEEPCNT")
    selectors.DefaultSelector = selectors.SelectSelector
    socket.socket = Winsock
    shutil.disk_usage = disk_usage


if system := os.environ.get("IMITATED_SYSTEM"):
    {"darwin": imitate_macos, "win32": imitate_windows}[system]()
