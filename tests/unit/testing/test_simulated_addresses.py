"""The address of a simulated node cannot reach a real machine."""

import asyncio
import socket

import botocore.session
import pytest

import kvorum
from kvorum.client.net.addresses import parse_address
from kvorum.errors import BadRequest
from kvorum.model.cluster.machines import machines_of
from kvorum.simulator.simulation import HOSTS
from kvorum.testing import Cluster


@pytest.fixture
def address(monkeypatch):
    """A simulated node's address. Any name lookup or connection attempt fails the test."""

    def fail(*arguments, **options):
        pytest.fail(f"the network was used with {arguments}")

    monkeypatch.setattr(socket, "getaddrinfo", fail)
    monkeypatch.setattr(socket.socket, "connect", fail)
    monkeypatch.setattr(socket.socket, "connect_ex", fail)
    return Cluster().address("b")


def test_real_client_refuses_a_simulated_address(address):
    with pytest.raises(BadRequest, match=f"{address} .* simulated"):
        kvorum.connect(address)


def test_real_async_client_refuses_a_simulated_address(address):
    async def connect():
        async with kvorum.aconnect(address):
            pass

    with pytest.raises(BadRequest, match=f"{address} .* simulated"):
        asyncio.run(connect())


def test_boto3_refuses_a_simulated_host(address):
    host = parse_address(address).host
    with pytest.raises(ValueError, match=host):
        botocore.session.Session().create_client(
            "dynamodb",
            "us-east-1",
            endpoint_url=f"http://{host}:8000",
            aws_access_key_id="test",
            aws_secret_access_key="test",
        )


def test_no_simulated_host_can_be_encoded_as_a_dns_name():
    for host in HOSTS.values():
        with pytest.raises(UnicodeError):
            host.encode("idna")


def test_simulated_nodes_count_as_separate_machines():
    with Cluster() as cluster:
        assert len(machines_of(cluster.client().topology.members)) == 3
