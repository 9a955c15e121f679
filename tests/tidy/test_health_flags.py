"""Only ``protocol/health/`` decides what an unfit replica may do.

Other code asks ``core.conditions``, or counts the restrictions in a status.
"""

import ast
from pathlib import Path

import pytest

SOURCE = Path(__file__).resolve().parent.parent.parent / "src" / "kvorum"
# These packages define the flags, or judge the nodes from outside.
EXEMPT = ("protocol/health/", "storage/", "simulator/")
# Each flag, with the other modules that may read it. They only display it, unless noted otherwise.
READERS = {
    # The state of a node.
    "has_storage_fault": (),
    "has_lost_state": (),
    "lost_only_records": (),
    "hung_us": ("protocol/inspection/status.py",),
    "confirmation.witnesses": (),
    "rollbacks.awaited_by_copy": ("protocol/inspection/status.py", "testing/cluster.py"),
    "is_in_place": ("server/",),  # It opens the files accordingly.
    # For speed, the replica enforces the polled condition `DISK_EXHAUSTED` directly.
    "others_have_majority": ("protocol/requests/replica_handler.py",),
    "is_copy": (),
    # The fields of a status.
    "non_voting": (),
    "uses_reserve": (),
    "damage_found": (),
    "sync_hung": ("status/node_states.py",),
    "copy_awaits": ("status/node_states.py", "cli/cluster/clear_rollback.py"),
    "answer.writable": ("status/node_states.py",),
    "status.writable": ("status/leave_capacity.py",),
}


def forbidden_reads(module: str, source: str) -> list[str]:
    return [
        f"{module}:{node.lineno}: {flag}"
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)
        for flag, readers in READERS.items()
        if node.attr == flag.rpartition(".")[2]
        and ast.unparse(node).endswith(flag)
        and not module.startswith(readers)
    ]


@pytest.mark.long
def test_only_the_health_package_reads_the_flags_behind_a_condition() -> None:
    reads = [
        read
        for path in sorted(SOURCE.rglob("*.py"))
        if not (module := path.relative_to(SOURCE).as_posix()).startswith(EXEMPT)
        for read in forbidden_reads(module, path.read_text())
    ]
    assert not reads, "use protocol/health/conditions.py instead:\n" + "\n".join(reads)


def test_decision_on_a_flag_is_detected() -> None:
    source = "if core.confirmation.witnesses or partition.awaited:\n    status.non_voting = b''\n"
    assert forbidden_reads("admin/new.py", source) == ["admin/new.py:1: confirmation.witnesses"]
