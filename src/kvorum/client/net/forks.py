"""Releasing the file descriptors that a forked process has inherited from its parent's clients.

A client notices a new process by comparing process ids when it is used, because servers such as
uWSGI fork from C, where Python's fork hooks do not run. The hook in this module creates nothing.
Where it does run, it closes the inherited descriptors early, so that a child that never uses the
client does not keep the parent's connections open.
"""

import os
import socket
import weakref
from collections.abc import Callable

_registered: set[weakref.WeakMethod[Callable[[], None]]] = set()
# Objects that are kept alive forever, because their finalizers would close a descriptor that must
# stay open.
_kept: list[object] = []


def release_after_fork(method: Callable[[], None]) -> None:
    """Call a bound method in the child after each fork, as long as its object is alive."""
    _registered.add(weakref.WeakMethod(method, _registered.discard))


def keep_forever(holder: object) -> None:
    """Prevent an object's finalizer from closing its descriptor while the program runs."""
    _kept.append(holder)


def file_identity(descriptor: int) -> tuple[int, int] | None:
    """Return the device and inode behind a descriptor, or None if it is not an open file."""
    try:
        status = os.fstat(descriptor)
    except OSError:
        return None
    return status.st_dev, status.st_ino


def socket_identity(opened: socket.socket) -> object:
    """Return a value that changes if the socket's descriptor is closed or reused for another file.

    The local address is included because macOS gives TCP sockets no inode number.
    """
    try:
        return file_identity(opened.fileno()), opened.getsockname()
    except OSError:
        return None


def _release_inherited() -> None:
    for reference in _registered.copy():
        if (method := reference()) is not None:
            method()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release_inherited)
