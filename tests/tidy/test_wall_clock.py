"""Nodes decide by the time that their peers correct (``protocol/clock_monitor.py``)."""

import re
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "src" / "kvorum"
NODE_PACKAGES = (
    "api",
    "dynamodb/emulator",
    "dynamodb/operations",
    "dynamodb/server",
    "features",
    "model",
    "protocol",
    "server",
    "status",
    "storage",
)
RAW_CLOCK = re.compile(r"\bsystem_wall\b|\btime\.time\b|\btime_ns\b|\bdatetime\.(utc)?now\b")
# The files that may use the machine's own clock, with their reasons.
ALLOWED = {
    "server/environment.py": "reads the clock",
    "protocol/environment.py": "provides the clock",
    "protocol/clock_monitor.py": "compares the clocks",
    "protocol/members/failure_detector.py": "reports the clock to peers",
    "protocol/members/handshake.py": "reports the clock to peers",
    "dynamodb/operations/node_call.py": "detects that the machine was suspended",
    "dynamodb/operations/stalls.py": "detects that the machine was suspended",
    "server/damage_repair.py": "dates refills, without peers",
    "server/tls/certificates.py": "OpenSSL checks certificates by this clock",
    "server/tls/node_identity.py": "OpenSSL checks certificates by this clock",
}


def test_only_the_listed_files_use_the_uncorrected_clock():
    users = {
        path.relative_to(SOURCE).as_posix()
        for package in NODE_PACKAGES
        for path in (SOURCE / package).rglob("*.py")
        if RAW_CLOCK.search(path.read_text())
    }
    assert users == ALLOWED.keys()
