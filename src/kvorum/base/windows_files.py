"""Creates files with an access control list on Windows, where ``os.open`` ignores the mode.

The list is passed when the file is created. If it were set afterward, another user could open the
file in between, and would keep that access.
"""

import sys

if sys.platform == "win32":
    import ctypes
    import msvcrt
    import os
    from collections.abc import Iterator
    from contextlib import contextmanager
    from ctypes import wintypes
    from typing import Final

    # Full access (FA) for the owner (OW), the system (SY) and administrators (BA). The flag P keeps
    # the file from inheriting the entries of its folder.
    PRIVATE: Final = "D:P(A;;FA;;;OW)(A;;FA;;;SY)(A;;FA;;;BA)"
    SDDL_REVISION_1: Final = 1
    DACL_SECURITY_INFORMATION: Final = 4
    # A list has at most 64 KiB, and the descriptor adds a header.
    DESCRIPTOR_BYTES_MAX: Final = 65 << 10
    GENERIC_READ: Final = 0x80000000
    GENERIC_WRITE: Final = 0x40000000
    FILE_SHARE_READ_AND_WRITE: Final = 3  # As with ``os.open``.
    CREATE_NEW: Final = 1
    FILE_ATTRIBUTE_NORMAL: Final = 0x80
    INVALID_HANDLE_VALUE: Final = wintypes.HANDLE(-1).value

    class SecurityAttributes(ctypes.Structure):
        _fields_ = (
            ("nLength", wintypes.DWORD),
            ("lpSecurityDescriptor", wintypes.LPVOID),
            ("bInheritHandle", wintypes.BOOL),
        )

    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _security = ctypes.WinDLL("advapi32", use_last_error=True)
    # Without these declarations, ctypes would cut handles and pointers to 32 bits.
    _kernel.CreateFileW.restype = wintypes.HANDLE
    _kernel.CreateFileW.argtypes = (
        wintypes.LPCWSTR, wintypes.DWORD, wintypes.DWORD, ctypes.POINTER(SecurityAttributes),
        wintypes.DWORD, wintypes.DWORD, wintypes.HANDLE,
    )  # fmt: skip
    _kernel.LocalFree.restype = wintypes.HLOCAL
    _kernel.LocalFree.argtypes = (wintypes.HLOCAL,)
    _security.GetFileSecurityW.argtypes = (
        wintypes.LPCWSTR, wintypes.DWORD, wintypes.LPVOID, wintypes.DWORD, wintypes.LPDWORD,
    )  # fmt: skip
    _parse_descriptor = _security.ConvertStringSecurityDescriptorToSecurityDescriptorW
    _parse_descriptor.argtypes = (
        wintypes.LPCWSTR, wintypes.DWORD, ctypes.POINTER(wintypes.LPVOID), wintypes.PULONG,
    )  # fmt: skip

    def create_file(
        path: str | os.PathLike[str], flags: int, like: str | os.PathLike[str] | None
    ) -> int:
        """Implement ``operating_system.create_private``."""
        name = os.fspath(path)
        with _private_descriptor(name) if like is None else _descriptor_of(like) as descriptor:
            attributes = SecurityAttributes(ctypes.sizeof(SecurityAttributes), descriptor, False)
            handle = _kernel.CreateFileW(
                name,
                GENERIC_READ | GENERIC_WRITE,
                FILE_SHARE_READ_AND_WRITE,
                ctypes.byref(attributes),
                CREATE_NEW,
                FILE_ATTRIBUTE_NORMAL,
                None,
            )
            if handle == INVALID_HANDLE_VALUE:
                raise _last_error(name)
        return msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)

    @contextmanager
    def _private_descriptor(name: str) -> Iterator[wintypes.LPVOID]:
        descriptor = wintypes.LPVOID()
        if not _parse_descriptor(PRIVATE, SDDL_REVISION_1, ctypes.byref(descriptor), None):
            raise _last_error(name)
        try:
            yield descriptor
        finally:
            _kernel.LocalFree(descriptor)

    @contextmanager
    def _descriptor_of(path: str | os.PathLike[str]) -> Iterator[wintypes.LPVOID]:
        name, needed = os.fspath(path), wintypes.DWORD()
        buffer = ctypes.create_string_buffer(DESCRIPTOR_BYTES_MAX)
        if not _security.GetFileSecurityW(
            name, DACL_SECURITY_INFORMATION, buffer, len(buffer), ctypes.byref(needed)
        ):
            raise _last_error(name)
        yield ctypes.cast(buffer, wintypes.LPVOID)

    def _last_error(name: str) -> OSError:
        """Return the error of the last call. Python derives its class from the Windows code."""
        code = ctypes.get_last_error()
        return OSError(0, ctypes.FormatError(code), name, code)
