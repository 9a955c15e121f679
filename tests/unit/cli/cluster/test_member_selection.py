"""Tests the explanation for a name that selects no member."""

import pytest

from kvorum.cli.cluster.member_selection import members_named
from kvorum.errors import BadRequest
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from tests.support.mentions import assert_mentions

MEMBERS = (Member(1, "m1-1", "127.0.7.1", 7401), Member(2, "m1-2", "127.0.7.1", 7402))


@pytest.mark.parametrize(("name", "is_local"), [("m1", True), ("127.0.7.1", True), ("m2", False)])
def test_machine_on_a_loopback_address_is_refused_with_the_reason(name, is_local):
    topology = make_topology(MEMBERS, 2, 16, bytes(ENTROPY_BYTES))
    with pytest.raises(BadRequest) as error:
        members_named(topology, [name])
    assert_mentions(str(error.value), name, "m1-1, m1-2")
    assert ("loopback" in str(error.value)) == is_local
