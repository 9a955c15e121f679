"""Several threads can use kvorum for the first time simultaneously."""

import subprocess
import sys

import pytest

# msgspec caches type information on each class at first use, so every round reimports the classes.
PROGRAM = """
import sys
from threading import Barrier, Thread

sys.setswitchinterval(1e-6)
for _ in range(40):
    for name in [name for name in sys.modules if name.startswith("kvorum")]:
        del sys.modules[name]
    from kvorum.model.cluster.topology import (Member, decode_topology, encode_topology,
        make_topology)
    from kvorum.wire.codec import decode_answer, encode
    from kvorum.wire.framing import LENGTH_BYTES
    from kvorum.wire.messages import TopologyAnswer

    member = Member(1, "a", "127.0.0.1", 7401)
    document = encode_topology(make_topology((member,), 1, 64, bytes(24)))
    answer = encode(TopologyAnswer(1, document))[LENGTH_BYTES:]
    start = Barrier(8)

    def learn():
        start.wait()
        decode_topology(decode_answer(answer).document)

    threads = [Thread(target=learn) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
print("done")
"""


@pytest.mark.long
def test_threads_can_decode_their_first_topology_concurrently() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr
