"""A simulated cluster with the atomic table ``jobs``."""

import pytest

import kvorum
from kvorum.testing import Cluster


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with kvorum.connect() as client:
        yield client


@pytest.fixture
def jobs(client):
    client.create_table("jobs", resolution="atomic")
    return client.table("jobs", values=kvorum.JSON)
