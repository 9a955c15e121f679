"""Each test gets a namespace on the control plane of ``python -m tests.support.kubernetes``."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.kubernetes import api
from tests.support.kubernetes.installation import Installation
from tests.support.requirements import require


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Installation]:
    for requirement in ("namespaces", "kubernetes", "control-plane"):
        require(requirement)
    words = re.findall("[a-z0-9]+", request.node.name)
    cluster = Installation("-".join([*words[1:4], words[-1]]), tmp_path)
    yield cluster
    # This also checks that no pod waits for the others when their namespace is deleted.
    api.call(cluster.path, "DELETE")
    cluster.wait_for("end of all pods", lambda: not cluster.pods())
    assert "Traceback" not in cluster.logs()
