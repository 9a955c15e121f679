"""Every function that adds data to a node's store first asks ``DiskSpace.admit``.

A function that leaves this to its callers is listed in ``WRITES``, so that they are checked
instead. One that need not ask is listed in ``EXEMPT``, under the reason.
"""

import ast
import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).resolve().parent.parent.parent / "src" / "kvorum"
PACKAGES = ("protocol", "features", "dynamodb/operations")
# The calls that can add data. A row under a constant ``KEY_*`` exists only once, so it adds none.
PRIMITIVES = r"(store|buffer)\.(put|log_note)\((?!KEY_(?!NOTE))|engine\.commit\(|ConversionStep\("
# Each function that writes for its callers, with the pattern of its calls.
WRITES = {
    "RecordStore.write": r"records\.write\(",
    "Merger._merge": r"self\._merge\(key",
    "Merger.merge_in": r"\.merge_in\(",
    "Merger.merge_received": r"\.merge_received\(",
    "Hints._write": r"self\._write\(key",
    "Hints.keep_hint": r"\.keep_hint\(",
    "store_page": r"\bstore_page\(",
    "RaftLog.append": r"(log|self)\.append\(entry, records",
    "RaftLeader.append": r"leader\.append\(|self\.append\(put_id",
    "AtomicRequests._append": r"self\._append\(leader",
}
# The calls that ask for space, directly or for the function that makes them.
ADMISSIONS = r"(space\.admit|self\._(admit|can_store|check_space)|\.create_hinted_version)\("
EXEMPT = {
    "The state of the node and the cluster is small, and every remedy for a full disk needs it.": (
        "DiskMarks._save", "DropCleanup._end", "Handshakes.on_control", "NodeFences.store",
        "Partitions.record_drop", "RaftLeader._become_leader", "RaftLog.save",
        "ReapRounds._reserve", "Tables.adopt", "Tables.learn",
    ),
    "The write replaces or removes data of at least its own size.": (
        "AtomicRequests._delete_expired", "EntryRepair._on_response", "Handoff._reassign",
        "Hints._set_owners", "ReapRounds._apply", "Retention._discard_or_spare",
        "StaleCopies.set_aside", "StateMachine.repair", "_mask_unreadable_hints", "_replace_rows",
        "LostLeaves.on_removed",
    ),
    "The write belongs to a record or a Raft entry that has been admitted.": (
        "DueIndex.add", "RaftLog.append_entries", "SavedPutIds._write_row", "StateMachine._write",
        "StateMachine.apply", "MissedWrites._on_write",
    ),
    "The refusal of a repeated put is logged, because a duplicate could otherwise succeed.": (
        "AtomicRequests._cancel", "AtomicRequests._serve",
    ),
}  # fmt: skip


def unadmitted_writers(source: str) -> set[str]:
    """Return the functions that write before they have asked for space."""
    writes = re.compile("|".join([PRIMITIVES, *WRITES.values()]))
    found = set()
    for scope in ast.walk(ast.parse(source)):
        if isinstance(scope, ast.Module | ast.ClassDef):
            prefix = f"{scope.name}." if isinstance(scope, ast.ClassDef) else ""
            for function in scope.body:
                if isinstance(function, ast.FunctionDef):
                    body = "\n".join(map(ast.unparse, function.body))
                    write = writes.search(body)
                    if write and not re.search(ADMISSIONS, body[: write.start()]):
                        found.add(prefix + function.name)
    return found


@pytest.mark.long
def test_every_writer_asks_for_disk_space() -> None:
    sources = [path.read_text() for name in PACKAGES for path in (SOURCE / name).rglob("*.py")]
    found = set().union(*map(unadmitted_writers, sources))
    listed = set(WRITES).union(*EXEMPT.values())
    assert not found - listed, "call DiskSpace.admit before these functions write"
    assert not listed - found, "remove these functions from the lists"


@pytest.mark.parametrize(
    ("body", "is_found"),
    [
        ("core.records.write(key, None, copy)", True),
        ("core.store.put(SPACE_NEW + key, copy)", True),
        ("core.merger.merge_received(key, copy); core.space.admit(kind, 1)", True),
        ("core.space.admit(kind, 1) and core.merger.merge_received(key, copy)", False),
        ("core.store.put(KEY_NEW, copy)", False),
    ],
)
def test_write_without_an_earlier_admission_is_detected(body: str, is_found: bool) -> None:
    assert bool(unadmitted_writers(f"class New:\n  def store(self):\n    {body}")) == is_found
