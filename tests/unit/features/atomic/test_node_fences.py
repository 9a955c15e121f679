"""A fence counts as raised only if every member has it, and no member that can lead loses it."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.testing import Cluster
from kvorum.wire.messages.dynamodb import FenceQuery, FenceResponse
from tests.support.fakes.announcements import learn_peer

TABLE = b"a table!"


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


def node(cluster, name):
    return cluster._machine(name).process.node


def fences(cluster, name):
    return node(cluster, name).feature(AtomicTables).requests.fences.of_node


def raise_fence(cluster, version=7):
    results = []
    cluster._machine("a").process.defer(
        lambda: fences(cluster, "a").raise_everywhere(TABLE, version, results.append)
    )
    cluster.sleep(2)
    return results


def test_fence_survives_a_power_loss_of_all_nodes_and_never_falls(cluster):
    assert raise_fence(cluster) == raise_fence(cluster, 5) == [True]
    cluster.lose_power("abc", at_once=True)
    cluster.start("b", at_once=True)
    assert fences(cluster, "b").versions == {TABLE: 7}


def test_member_with_a_new_disk_gets_the_fence_from_its_peers(cluster):
    assert raise_fence(cluster) == [True]
    cluster.kill("c")
    cluster._machine("c").wipe()
    cluster.start("c")
    assert fences(cluster, "c").versions == {TABLE: 7}


def test_fence_is_not_raised_while_a_member_is_down(cluster):
    cluster.kill("c", at_once=True)
    assert raise_fence(cluster) == [False]


def test_fence_is_not_raised_beside_a_node_that_cannot_store_it(cluster):
    learn_peer(node(cluster, "a"), 3, without=FenceQuery)
    assert raise_fence(cluster) == [False]


@pytest.mark.pure
def test_fence_is_not_raised_if_a_member_may_know_of_further_members(cluster, monkeypatch):
    env = node(cluster, "c").env
    send = type(env).send

    def send_with_newer_epoch(self, member, message):
        if isinstance(message, FenceResponse) and self is env:
            message.epoch += 1
        return send(self, member, message)

    monkeypatch.setattr(type(env), "send", send_with_newer_epoch)
    assert raise_fence(cluster) == [False]
