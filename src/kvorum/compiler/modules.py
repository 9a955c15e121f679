"""The modules that mypyc compiles, and the source files that the result depends on."""

from pathlib import Path
from typing import Final

from kvorum.libraries import checksum

# The generated code differs between versions of mypyc, and only this version is tested.
MYPY_VERSION: Final = "2.4.1"

# The modules on the path of a put or a get, by directory. They do nearly all the work of nodes and
# clients, and every further module makes compilation take longer. Two kinds of code must stay out:
# - types that msgspec decodes, because compiled classes do not expose their annotations;
# - long loops in worker threads, because compiled loops hold the GIL and so stall the event loop.
COMPILED: Final = {
    "": "counters faults",
    "client": "connections contact open_requests operations requests routing session sockets",
    "dynamodb": "exchange items numbers writes",
    "http": "connection exchange reader",
    "model": "clock context copy counting elements hashing latency merkle numbers"
    " quorum record ring siblings version",
    "parts/after": "after",
    "parts/atomic": "applying forwarding functions home lead log_row log_rows old_rows requests"
    " seat seats slices tables",
    "parts/ranges": "ranges",
    "protocol": "clocks core environment node outcomes part questions timers when_durable",
    "protocol/connections": "accepted opened peers session",
    "protocol/copies": "delivery generations inventory merging minting places records",
    "protocol/requests": "admission crossing far_read forward get put put_ids refusals"
    " replica replica_set replication slices",
    "server": "committer connection environment loop peers",
    "storage": "buffer engine log order store",
    "storage/engines": "lmdb memory",
    "wire": "batch_server framing link requests runs",
}

# No compiled module imports these packages, so changing them does not make the libraries stale.
INDEPENDENT: Final = ("admin", "cli", "evaluate", "rest", "sessions", "testing")


def compiled_modules() -> list[Path]:
    """Return the files to compile, relative to the directory that contains the package."""
    return [
        Path("kvorum", directory, f"{name}.py")
        for directory, names in COMPILED.items()
        for name in names.split()
    ]


def source_checksums(package: Path) -> dict[str, int]:
    """Return the checksums of all files that compiled code may depend on.

    This includes modules that are not compiled, because mypyc inlines their constants and relies
    on their types.
    """
    names = sorted(file.relative_to(package).as_posix() for file in package.rglob("*.py"))
    return {
        name: checksum(str(package / name))
        for name in names
        if name.partition("/")[0] not in INDEPENDENT
    }
