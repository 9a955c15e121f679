"""Checks with Schemathesis that the REST API conforms to its OpenAPI document.

Every response must match a documented status, content type, headers and schema. Invalid requests
must be rejected, and status 500 must never occur.
"""

from pathlib import Path

import pytest

from tests.support.processes.cluster import running_cluster
from tests.support.schemas import run_schemathesis

LIMITS = {"value_bytes_max": 65_536}
OPERATIONS = 21


@pytest.mark.long
def test_rest_api_conforms_to_its_openapi_document(tmp_path: Path) -> None:
    with running_cluster(nodes=1, http=True, config=LIMITS) as cluster:
        run_schemathesis(f"{cluster.http_url('a')}/openapi.json", OPERATIONS, tmp_path)
        node = cluster.processes["a"]
        assert node.running
        assert "Traceback" not in node.log.read_text()
