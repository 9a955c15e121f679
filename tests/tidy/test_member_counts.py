"""A rule counts members only for a stated reason, because the nodes of a machine fail together.

Every other rule uses ``model/cluster/machines.py:FailureDomains``.
"""

import re
from collections import Counter
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "src" / "kvorum"
PACKAGES = (
    "protocol",
    "features",
    "backup",
    "dynamodb/operations",
    "client",
    "server",
    "triggers",
    "api/rest",
)
MEMBER_COUNT = re.compile(r"\blen\([\w.]*(?:member_ids|peer_ids|\._?members|\.staying)\)")
# By reason, the files that count members, and how often each does.
REASONS = {
    "asks whether this is the only node": {
        "protocol/tables/record_counts.py": 1,
        "protocol/replicas/partition_state.py": 1,
        "features/rebalancing/paxos.py": 1,
        "server/http_ports.py": 1,
        "dynamodb/operations/runtime.py": 1,
        "dynamodb/operations/vectors/requirements.py": 1,
    },
    "scales work or a timeout with the cluster": {
        "protocol/topology/sync.py": 1,
        "protocol/members/failure_detector.py": 2,
        "protocol/members/gossip.py": 1,
        "protocol/peers/broadcast_queue.py": 1,
        "server/process.py": 1,
    },
    "compares them with a call's own w, which counts nodes on a single machine too": {
        "protocol/requests/put.py": 1,
    },
    "asks whether a set of nodes is complete": {
        "features/listing/gathered_pages.py": 1,
        "features/rebalancing/member_changes.py": 1,
    },
}


def test_members_are_counted_only_for_a_stated_reason():
    found = Counter(
        file.relative_to(SOURCE).as_posix()
        for package in PACKAGES
        for file in (SOURCE / package).rglob("*.py")
        for _ in MEMBER_COUNT.finditer(file.read_text(encoding="utf-8"))
    )
    allowed = {file: count for files in REASONS.values() for file, count in files.items()}
    assert found == allowed, "count machines with Ring.machines, or state a reason"
