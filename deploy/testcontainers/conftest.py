"""Runs the DynamoDB emulator with Testcontainers. Other languages need the same three steps.

Build the image first, in the root of kvorum's repository:

    docker build --file deploy/Containerfile --target dynamodb --tag kvorum-dynamodb .
"""

from collections.abc import Iterator
from urllib.request import ProxyHandler, build_opener

import pytest
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HttpWaitStrategy

PORT = 8000


@pytest.fixture(scope="session")
def dynamodb_container() -> Iterator[str]:
    """Start the image, wait until ``GET /`` succeeds, and return its URL."""
    container = DockerContainer("kvorum-dynamodb").with_command("--strict")
    with container.with_exposed_ports(PORT).waiting_for(HttpWaitStrategy(PORT)):
        yield f"http://{container.get_container_host_ip()}:{container.get_exposed_port(PORT)}"


@pytest.fixture
def dynamodb_url(dynamodb_container: str) -> Iterator[str]:
    """Return the ``endpoint_url`` for AWS clients, and reset the emulator after the test."""
    yield dynamodb_container
    build_opener(ProxyHandler({})).open(f"{dynamodb_container}/kvorum/reset", b"").close()
