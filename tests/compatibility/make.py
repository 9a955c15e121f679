"""Stores the compatibility samples of a release in a new directory under ``releases/``.

Run it once per release, with the directory that contains the release's compiled package:

    PYTHONPATH=BUILD python -m tests.compatibility.make tests/compatibility/releases/VERSION

``interface.json`` lists the documented interface, and ``settings.toml`` has every setting with its
default. Both are kept only while the release is supported. The release's code is not stored,
because ``sources.py`` takes it from Git.

``data.tar.xz`` contains the topology and the data directories of two nodes: ``a`` after a clean
stop, and ``b`` after SIGKILL. ``expected.json`` lists the records and their contexts. The
replication factor is 1, so repair cannot hide data that one node has lost. Writes made while ``b``
was down are stored on ``a`` as hints. Because ``b`` has flushed records before it was killed,
it has a stored summary if the release writes one.

``features.tar.xz`` and ``features.json`` are the equivalent files for ``features.py``, and
``consumers.tar.xz`` and ``consumers.json`` for ``consumers.py``.
``regions.tar.xz`` contains the two regions and the pruned backup directory that ``regions.py``
writes. The backup that ``release_backup.py`` writes is stored as ``backups/VERSION.tar.xz``.

The nodes' clocks are set to 2016, so that records with a short TTL have expired whenever the sample
is read.
"""

import contextlib
import hashlib
import io
import json
import lzma
import socket
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

import kvorum
from kvorum.base.config import NodeConfig
from tests.compatibility import interface
from tests.compatibility.consumers import write_consumers
from tests.compatibility.documented import documented
from tests.compatibility.features import IN_THE_PAST, YEAR, write_features
from tests.compatibility.regions import write_regions
from tests.compatibility.release_backup import write_backup

# Flush records to the engine early, and do not remove tombstones while the sample is written.
SETTINGS = "flush_bytes = 50_000\nreap_interval_ms = 3_600_000\n"
KEYS = 8  # The number of keys of each kind, enough for both nodes to own some.
A_DAY, A_CENTURY = 24 * 3600, 100 * 365 * 24 * 3600


def write(client: kvorum.Client, phase: str) -> list[dict[str, Any]]:
    """Write every kind of record, and return the expected values and their contexts."""
    plain, newest = client.table("default"), client.table("newest")
    locations = []
    for number in range(KEYS):
        names = {
            kind: f"{phase} {kind} {number}"
            for kind in ("siblings", "replaced", "deleted", "newest", "brief", "lasting", "large")
        }
        plain.put(names["siblings"], b"book")
        plain.put(names["siblings"], b"pen", context=None, content_type="text/plain")
        stored = plain.put(names["replaced"], b"book")
        plain.put(names["replaced"], b"lamp", context=stored.context)
        stored = plain.put(names["deleted"], b"book")
        plain.delete(names["deleted"], stored.context)
        newest.put(names["newest"], b"book")
        newest.put(names["newest"], b"pen")
        plain.put(names["brief"], b"book", ttl_seconds=A_DAY)
        plain.put(names["lasting"], b"book", ttl_seconds=A_CENTURY)
        # Large records are replicated over a separate connection.
        plain.put(names["large"], names["large"].encode() * 6_000)
        locations += [
            ("newest" if kind == "newest" else "default", key_name.encode(), b"")
            for kind, key_name in names.items()
        ]
        for sort_key in (b"\x00\xff", b"long " * 100):
            locations.append(("default", f"{phase} sorted {number}".encode(), sort_key))
            plain.put(locations[-1][1], b"book", sort_key=sort_key)
    expected = []
    for table, key, sort_key in locations:
        # While a key's only owner is down, only a sloppy read returns the hinted writes.
        result = client.table(table).get(key, sort_key=sort_key, sloppy=True)
        expired = b" brief " in key
        expected.append(
            {
                "table": table,
                "key": key.decode(),
                "sort_key": sort_key.hex(),
                "values": [] if expired else shown(result.values),
                "unseen": [],
                "context": result.context.hex(),
            }
        )
        assert len(result.values) == (2 if b" siblings " in key else b" deleted " not in key)
        assert datetime.fromtimestamp(result.siblings[0].clock / 1e6, UTC).year == YEAR
    return expected


def shown(values: Iterable[bytes]) -> list[str]:
    """Return values as sorted strings, with long values replaced by their hash."""
    return sorted(
        value.decode() if len(value) < 100 else hashlib.sha256(value).hexdigest()
        for value in values
    )


def make_data(folder: Path) -> tuple[list[dict[str, Any]], bytes]:
    """Run the two nodes, and return the expected records and an archive of their directories."""
    behind = time.time_ns() - int(datetime(YEAR, 6, 1, tzinfo=UTC).timestamp()) * 10**9
    with contextlib.ExitStack() as bound:
        trials = [bound.enter_context(socket.socket()) for _ in range(2)]
        for trial in trials:
            trial.bind(("127.0.0.1", 0))
        addresses = [f"127.0.0.1:{trial.getsockname()[1]}" for trial in trials]
    topology, config = folder / "topology.json", folder / "settings.toml"
    config.write_text(SETTINGS)
    members = (f"--node={name}={address}" for name, address in zip("ab", addresses, strict=True))
    subprocess.run(
        [sys.executable, "-m", "kvorum", "init", topology, *members, "--n=1", "--partitions=16"],
        check=True,
    )
    serve = [sys.executable, "-c", IN_THE_PAST, str(behind), "serve", "--config", config]
    nodes = [
        subprocess.Popen([*serve, "--name", name, "--topology", topology, "--data", folder / name])
        for name in "ab"
    ]
    try:
        with connected(addresses, nodes) as client:
            client.create_table("newest", resolution="lww")
            expected = write(client, "engine") + write(client, "log")
            nodes[1].kill()
            nodes[1].wait()
            for record in expected:
                if record["key"].startswith("log siblings"):
                    client.table("default").put(record["key"], b"lamp", context=None)
                    record["unseen"] = ["lamp"]  # The stored context does not cover this value.
            expected += write(client, "hint")
            keys = {record["key"] for record in expected}
            lost = [key for key in keys if client.explain("default", key).owners == [2]]
            kinds = [{key.rpartition(" ")[0] for key in some} for some in (lost, keys)]
            assert kinds[0] == kinds[1], "the killed node does not own every kind: make it again"
            assert client.status("a").hints, "nothing is kept for the other one"
        nodes[0].terminate()
        assert nodes[0].wait() == 0
    finally:
        for node in nodes:
            node.kill()
            node.wait()
    return expected, pack(folder, [topology, *(folder / name for name in "ab")])


@contextlib.contextmanager
def connected(
    addresses: list[str], nodes: list["subprocess.Popen[bytes]"]
) -> Iterator[kvorum.Client]:
    """Yield a client as soon as both nodes serve all their partitions."""
    while True:
        assert all(node.poll() is None for node in nodes), "a node has ended"
        time.sleep(0.1)
        with contextlib.suppress(kvorum.NoNodeReachable), kvorum.connect(addresses) as client:
            statuses = client.statuses().values()
            if all(
                not isinstance(status, kvorum.KvorumError)
                and not status.partitions_not_ready
                and status.peers[0].connected
                for status in statuses
            ):
                yield client
                return


def pack(root: Path, paths: list[Path]) -> bytes:
    """Pack files and directories into a reproducible archive."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for path in paths:
            archive.add(path, path.relative_to(root), filter=_without_origin)
    filters = [{"id": lzma.FILTER_LZMA2, "preset": 9 | lzma.PRESET_EXTREME, "lc": 4, "pb": 0}]
    return lzma.compress(buffer.getvalue(), filters=filters)


def extract(archive: Path, folder: Path) -> None:
    """Extract an archive that ``pack`` or Git has created."""
    with tarfile.open(archive) as opened:
        # Python 3.11.2, as shipped with Debian 12, has no extraction filters.
        opened.extraction_filter = getattr(tarfile, "data_filter", None)
        opened.extractall(folder)


def _without_origin(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = member.mtime = 0
    member.uname = member.gname = ""
    return member


def written_by(writer: Callable[[Path], Any]) -> tuple[Any, bytes]:
    """Let a function write into a new directory, and return its result and an archive."""
    with TemporaryDirectory() as folder:
        result = writer(Path(folder))
        return result, pack(Path(folder), sorted(Path(folder).iterdir()))


def main(target: Path) -> int:
    if (target / "data.tar.xz").exists():
        sys.stdout.write(f"{target} is kept already, and is not made again\n")
        return 1
    fields = msgspec.structs.fields(NodeConfig)
    settings = (f"{one.name} = {json.dumps(one.default)}\n" for one in fields)
    with TemporaryDirectory() as folder:
        expected, data = make_data(Path(folder))
    features, features_archive = written_by(write_features)
    consumers, consumers_archive = written_by(write_consumers)
    _, regions = written_by(write_regions)
    _, backup = written_by(write_backup)
    rows = ",\n".join(json.dumps(one) for one in expected)
    promised = documented(interface.offered(), Path(__file__).parents[2])
    files = {
        "interface.json": interface.encode(promised).encode(),
        "settings.toml": "".join(settings).encode(),
        "data.tar.xz": data,
        "expected.json": f"[{rows}]\n".encode(),
        "features.tar.xz": features_archive,
        "features.json": json.dumps(features, indent=1).encode() + b"\n",
        "consumers.tar.xz": consumers_archive,
        "consumers.json": json.dumps(consumers, indent=1).encode() + b"\n",
        "regions.tar.xz": regions,
    }
    target.mkdir(parents=True, exist_ok=True)  # It may already contain ``program.py``.
    for name, content in files.items():
        (target / name).write_bytes(content)
        sys.stdout.write(f"{name}: {len(content)} bytes\n")
    (Path(__file__).parent / "backups" / f"{target.name}.tar.xz").write_bytes(backup)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
