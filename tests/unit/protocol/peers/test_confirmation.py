"""A node with a new disk trusts its empty list of tables only if the cluster is new."""

from itertools import count

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.timers import Timers
from tests.support.fakes.recording import RecordingEnvironment
from tests.support.members import some_topology


@pytest.mark.parametrize("is_peer_blank", [True, False])
def test_new_disk_stays_in_doubt_after_a_handshake_with_an_informed_member(is_peer_blank):
    env = RecordingEnvironment(1, (1, 2), NodeConfig(), count(1))
    assert not env.reaches(2)  # A member becomes reachable only after its handshake has ended.
    confirmation = Confirmation(env, Timers(env), Ring(some_topology(2)), 1, has_new_disk=True)
    assert confirmation.is_blank
    confirmation.on_handshake(2, is_peer_blank)
    assert confirmation.is_blank is not is_peer_blank
