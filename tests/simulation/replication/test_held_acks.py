"""An ack that waits for its sync must not outlive a failed append to the write-ahead log."""

import pytest

from kvorum.protocol.connections.session import RefusedWrites
from tests.support.scripts import Stage, scenario_failures


def replica_disk_fills_up(stage: Stage) -> None:
    """Only b can complete a put's quorum. Then b crashes, and the coordinator loses its disk."""
    stage.play("cluster a b c n=3 w=2 durability=one sync=200")
    for number in range(6):
        stage.play(f"put a earlier{number}=1", "pass 20ms")
    stage.play("cut c", "full b", "put a k=1", "pass 8ms")
    stage.play("kill b", "wipe a", "heal", "start a", "start b", "pass 3s")


@pytest.mark.parametrize("is_correct", [True, False])
def test_held_ack_of_an_unlogged_write_is_never_sent(is_correct, monkeypatch) -> None:
    on_refused = RefusedWrites.on_refused

    def overlooks_held_acks(self, node, unsent):
        node.release_held_acks = lambda: None
        on_refused(self, node, unsent)

    if not is_correct:
        monkeypatch.setattr(RefusedWrites, "on_refused", overlooks_held_acks)
    violations = scenario_failures(replica_disk_fills_up)
    assert violations == (set() if is_correct else {"hollow ack"})
