"""What tests of several folders begin with."""

import pytest

from tests.support.fakes.http_node import Client, HttpNode
from tests.support.fakes.recording import OneNode


@pytest.fixture
def one() -> OneNode:
    """A node without a disk, whose two peers the test plays."""
    return OneNode(durable=False).connect()


@pytest.fixture
def client() -> Client:
    """A connection to the HTTP API of a node that is alone."""
    return HttpNode().client()
