"""Fixtures that are shared by the unit tests of several packages."""

import pytest

from tests.support.fakes.http_node import Client, HttpNode
from tests.support.fakes.recording import OneNode


@pytest.fixture
def one() -> OneNode:
    """An in-memory node whose two peers are scripted by the test."""
    return OneNode(durable=False).connect()


@pytest.fixture
def client() -> Client:
    """A connection to the HTTP API of a single-node cluster."""
    return HttpNode().client()
