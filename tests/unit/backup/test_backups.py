"""Backups while replicas diverge, fail or receive writes, and the integrity of backup files."""

import errno
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

import kvorum
from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.creation import create, partition_copier, survey
from kvorum.backup.creation.catalog import Catalog
from kvorum.backup.creation.snapshot_cut import SnapshotCut
from kvorum.backup.formats.data_file import FRAME_BYTES, BackupDamaged, DataFile
from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.repository import Backup, BackupRepository, check_backup, find_backup
from kvorum.backup.stores.files import MARKER
from kvorum.base.retry import Retry
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import BadRequest, CommandFailed, InUse, SettingsInvalid
from kvorum.features.backup.reader import BackupReader
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.merge import merge
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.testing import Cluster, clients
from tests.support.records import dot, value

KEYS = [b"%d" % number for number in range(40)]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster, kvorum.connect() as client:
        client.table("default").put_many(((key, b"of " + key) for key in KEYS), w=3)
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> kvorum.Client:
    return cluster.client()


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, str]]:
    """Record the control requests of clients, as pairs of target member id and query type."""
    requests: list[tuple[int, str]] = []
    original_submit = clients.submit

    def submit(cluster: Cluster, shell: Any, made: list[Any], call: Any) -> None:
        asks = [request for request in made if isinstance(request, ControlRequest)]
        requests.extend((ask.target, type(ask.query).__name__) for ask in asks)
        original_submit(cluster, shell, made, call)

    monkeypatch.setattr(clients, "submit", submit)
    return requests


def back_up(client: kvorum.Client, folder: Path, **options: Any) -> Manifest:
    _, manifest = create.make_backup(client, folder, "a test", **options)
    return manifest


def records_in(source: Path) -> dict[bytes, bytes]:
    with closing(Backup(find_backup(source))) as backup:
        rows = [row for content in backup.contents for row in backup.rows(content)]
    records = {row.partition_key: row.record for row in rows}
    assert len(records) == len(rows)
    return records


def process_of(cluster: Cluster, node: str) -> Any:
    return cluster._machine(node).process


def engine_key_of(cluster: Cluster, key: bytes) -> bytes:
    return engine_key(process_of(cluster, "a").node.ring.hash_key, DEFAULT_TABLE_ID, key, b"")


def stored_records(cluster: Cluster) -> dict[bytes, bytes]:
    """Return the records that are stored on node a."""
    store = process_of(cluster, "a").store
    return {key: record_of(store.get(engine_key_of(cluster, key))) for key in KEYS}


def receive(cluster: Cluster, node: str, key: bytes, record: bytes) -> None:
    """Store a record on one node only."""
    process = process_of(cluster, node)
    copy = encode_stored_record(NO_LOCAL_DOT, key, record)
    with cluster.scheduler:
        process.run_turn(
            partial(process.node.merger.merge_received, engine_key_of(cluster, key), copy)
        )


def test_first_backup_merges_all_replicas_and_later_backups_are_incremental(
    cluster: Cluster, client: kvorum.Client, tmp_path: Path
) -> None:
    new, sibling = (first_record(value(dot(store, 1), b"new")) for store in (1, 2))
    receive(cluster, "b", b"new", new)
    receive(cluster, "c", KEYS[0], sibling)
    expected = stored_records(cluster) | {b"new": new}
    expected[KEYS[0]] = merge(expected[KEYS[0]], sibling)

    first = back_up(client, tmp_path)
    assert records_in(tmp_path) == expected
    assert (first.records, first.partitions_short, first.partitions_moving) == (41, 0, 0)
    assert [table["name"] for table in first.tables] == ["default"]

    files = {path.name for path in tmp_path.glob("*.data")}
    client.table("default").put(KEYS[1], b"changed", w=3)
    second = back_up(client, tmp_path)
    assert 0 < second.copied_bytes < first.bytes / 5
    assert records_in(tmp_path) == expected | {KEYS[1]: stored_records(cluster)[KEYS[1]]}
    assert back_up(client, tmp_path).copied_bytes == 0
    assert len({path.name for path in tmp_path.glob("*.data")} - files) == 1, "nothing, no file"


def test_backup_needs_a_majority_of_owners_by_default(
    cluster: Cluster,
    client: kvorum.Client,
    asked: list[tuple[int, str]],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster.kill("b")
    back_up(client, tmp_path)
    assert records_in(tmp_path) == stored_records(cluster)
    assert asked.count((2, "HashesQuery")) == 1, "it is waited for again and again"
    cluster.kill("c")
    monkeypatch.setattr(survey, "Retry", lambda clock: Retry(clock, seconds=0))
    with pytest.raises(CommandFailed, match=r"2 of the 3 .*--incomplete"):
        back_up(client, tmp_path)
    assert back_up(client, tmp_path, allow_incomplete=True).partitions_short == 16


def test_permanent_error_fails_the_backup_immediately(
    client: kvorum.Client, tmp_path: Path
) -> None:
    refused = BadRequest("this client may not read everything")
    cast(Any, client.runtime).run_many = lambda asks, _: [refused] * len(asks)
    with pytest.raises(BadRequest):
        back_up(client, tmp_path)


@pytest.mark.pure
@pytest.mark.parametrize(("rounds", "has_log"), [(1, False), (1000, False), (1000, True)])
def test_backup_copies_a_partition_again_if_it_changed_during_the_copy(
    cluster: Cluster,
    client: kvorum.Client,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    rounds: int,
    has_log: bool,
) -> None:
    """Without the nodes' logs, the backup reports a partition that keeps changing."""
    if not has_log:
        monkeypatch.setattr(
            SnapshotCut, "begin", lambda cut, disks: setattr(cut, "failure", GapCause.NO_LOG)
        )
    table = cluster.client("b").table("default")
    left = iter(range(rounds))

    def ask_and_write(ask: Callable[..., Any], *given: Any) -> Any:
        answer = ask(*given)
        if (number := next(left, None)) is not None:
            table.put(KEYS[0], b"%d" % number, w=3)
        return answer

    for name in ("run", "wait"):
        setattr(client.runtime, name, partial(ask_and_write, getattr(client.runtime, name)))
    manifest = back_up(client, tmp_path)
    assert manifest.partitions_moving == (rounds > 1 and not has_log)
    assert manifest.no_snapshot_cause == ("" if has_log else GapCause.NO_LOG.value)
    found = records_in(tmp_path)
    assert found.keys() == {*KEYS}
    assert (found == stored_records(cluster)) == (rounds == 1)


def test_interrupted_backup_is_resumed(
    cluster: Cluster,
    client: kvorum.Client,
    asked: list[tuple[int, str]],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(partition_copier, "PARTITIONS_PER_GROUP", 1)

    def interrupt(percent: int, records: int) -> None:
        if percent == 75:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        back_up(client, tmp_path, progress=interrupt)
    with pytest.raises(SettingsInvalid, match="contains no finished backup"):
        find_backup(tmp_path)
    [data] = tmp_path.glob("*.data")
    with data.open("r+b") as stream:
        # Simulate that the last records did not reach the disk.
        stream.truncate(data.stat().st_size - 3)
    asked.clear()
    back_up(client, tmp_path)
    assert records_in(tmp_path) == stored_records(cluster)
    read = [kind for _, kind in asked if kind == "CopyQuery"]
    assert 1 <= len(read) <= 6, "all is read again"
    assert len([*tmp_path.glob("*.data")]) == 1


def test_repeatedly_failing_backups_do_not_accumulate_data_files(
    client: kvorum.Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(file: DataFile) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(DataFile, "sync", fail)
        for left in (1, 0, 1):
            with pytest.raises(OSError, match="No space"):
                back_up(client, tmp_path)
            assert len([*tmp_path.glob("*.data")]) == left
    assert back_up(client, tmp_path).records == len(KEYS)


def test_deleted_data_file_is_copied_again_by_the_next_backup(
    cluster: Cluster, client: kvorum.Client, tmp_path: Path
) -> None:
    back_up(client, tmp_path)
    [data] = tmp_path.glob("*.data")
    data.unlink()
    back_up(client, tmp_path)
    assert records_in(tmp_path) == stored_records(cluster)


def test_verify_detects_corrupt_or_truncated_or_missing_files(
    client: kvorum.Client, tmp_path: Path
) -> None:
    back_up(client, tmp_path)
    manifest = find_backup(tmp_path)
    with closing(Backup(manifest)) as backup:
        assert check_backup(backup) == (len(KEYS), 0, [])
    for path in (manifest, manifest.with_suffix(".index"), manifest.with_suffix(".data")):
        original = path.read_bytes()
        for at in range(0, len(original), len(original) // 60):
            path.write_bytes(original[:at] + bytes((original[at] ^ 4,)) + original[at + 1 :])
            assert is_damaged(manifest), f"byte {at} of {path.suffix}"
        path.write_bytes(original[:-1])
        assert is_damaged(manifest) or path == manifest, "a line end is no loss"
        path.unlink()
        assert path == manifest or is_damaged(manifest)
        path.write_bytes(original)
    assert not is_damaged(manifest)


def is_damaged(manifest: Path) -> bool:
    try:
        with closing(Backup(manifest)) as backup:
            checked = check_backup(backup)
    except (BackupDamaged, SettingsInvalid):
        return True
    assert (checked.damaged > 0) == bool(checked.problems)
    return checked.damaged > 0


def a_file(path: Path) -> None:
    path.write_text("mine")


def a_folder_with_other_files(path: Path) -> None:
    path.mkdir()
    a_file(path / "letter.txt")


def backups_of_another_cluster(path: Path) -> None:
    BackupRepository(path, "another").close()


def an_invalid_marker(path: Path) -> None:
    path.mkdir()
    a_file(path / MARKER)


@pytest.mark.parametrize(
    ("there", "text"),
    [
        (a_file, "not a folder"),
        (a_folder_with_other_files, "specify an empty or a new folder"),
        (backups_of_another_cluster, "another cluster"),
        (an_invalid_marker, MARKER),
    ],
)
def test_unsuitable_backup_destination_is_rejected(
    client: kvorum.Client, tmp_path: Path, there: Callable[[Path], None], text: str
) -> None:
    there(tmp_path / "backups")
    with pytest.raises(SettingsInvalid, match=text):
        back_up(client, tmp_path / "backups")
    with pytest.raises(SettingsInvalid):
        find_backup(tmp_path / "backups")


def test_concurrent_backup_into_the_same_folder_is_rejected(
    client: kvorum.Client, tmp_path: Path
) -> None:
    with (
        closing(BackupRepository(tmp_path, client.topology.cluster_id.hex())),
        pytest.raises(InUse),
    ):
        back_up(client, tmp_path)
    back_up(client, tmp_path)


def test_merkle_leaf_can_span_several_frames_of_a_data_file(tmp_path: Path) -> None:
    def rows() -> Iterator[tuple[bytes, bytes]]:
        for number in range(6):
            record = first_record(value(dot(1, 1), b"%d" % number * (FRAME_BYTES // 3)))
            yield (
                b"\x01" + bytes(32) + b"%d" % number,
                encode_stored_record(NO_LOCAL_DOT, b"key", record),
            )

    path = tmp_path / "a.data"
    file = DataFile(path, 0, writes=True)
    assert file.add(rows()) == []
    [content] = file.finish()
    assert content.rows == 6
    assert [row.engine_key[33:] for row in file.rows(content)] == [b"%d" % n for n in range(6)]
    file.close()
    again = DataFile(path, 0, writes=True)
    assert again.recover() == [content]
    again.close()


def test_catalog_omits_a_dropped_table_that_one_node_still_lists(
    cluster: Cluster, client: kvorum.Client
) -> None:
    client.create_table("gone")
    cluster.partition("a")
    cluster.client("b").drop_table("gone")
    catalog = Catalog()
    for member, node in enumerate("aba"):
        catalog.add(member, process_of(cluster, node).node.feature(BackupReader)._catalog())
        assert ("gone" in [table.name for table in catalog.tables]) == (member == 0)
