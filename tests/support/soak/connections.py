"""An application's connections to all three APIs of a secure cluster."""

import ssl
from random import Random
from typing import Any
from urllib.parse import urlsplit

import boto3
import urllib3
from botocore import exceptions
from botocore.config import Config

import kvorum
from kvorum.client.net.credentials import format_connection_url, pem_of, read_ca
from kvorum.simulator.workloads.dynamodb import CONFLICTS
from kvorum.simulator.workloads.dynamodb_calls import CONDITION_FAILED
from kvorum.simulator.workloads.dynamodb_sdk import NO_RESPONSE, RETRIED, UNCERTAIN, CallFailed
from tests.support.processes.cluster import NodeProcess, RunningCluster
from tests.support.soak.expectations import Outcome

USER = "soak"
KEY_ID = f"{USER}.1"
TIMEOUT_SECONDS = 5
# The errors that a fault or a slow machine may cause. Any other error is a violation.
TEMPORARY_ERRORS = (
    CallFailed,
    kvorum.OutcomeUnknown,
    kvorum.Overloaded,
    kvorum.QuorumNotMet,
    kvorum.NoNodeReachable,
    kvorum.IncompleteReadWarning,
)


def outcome_of(error: Exception) -> Outcome:
    """Return the outcome of a write that has failed with one of ``TEMPORARY_ERRORS``."""
    if isinstance(error, CallFailed):
        return Outcome.UNKNOWN if error.is_uncertain else Outcome.REFUSED
    return Outcome.REFUSED if isinstance(error, kvorum.Refused) else Outcome.UNKNOWN


class Connections:
    """Each HTTP request goes to a random node, as through a load balancer without health checks."""

    def __init__(self, cluster: RunningCluster, key: str) -> None:
        self._cluster = cluster
        self._random = Random()
        (ca,) = read_ca(cluster.secure)
        ca_file = cluster.folder / "ca.pem"
        ca_file.write_text(pem_of(ca))
        self.url = format_connection_url(",".join(cluster.addresses), ca, KEY_ID, key)
        self.client = kvorum.connect(self.url, timeout_seconds=TIMEOUT_SECONDS)
        self._http = urllib3.PoolManager(
            ssl_context=ssl.create_default_context(cafile=ca_file),
            # A new connection for each request shows whether the nodes leak closed connections.
            headers=urllib3.make_headers(basic_auth=f"{KEY_ID}:{key}") | {"Connection": "close"},
            timeout=TIMEOUT_SECONDS,
            retries=False,
        )
        self._sdk = boto3.Session(KEY_ID, key, region_name="local").client(
            "dynamodb",
            endpoint_url=f"https://{self._any_node().dynamodb}",
            verify=str(ca_file),
            # All attempts together must fit into the minute in which nodes recognize a retry.
            config=Config(
                connect_timeout=TIMEOUT_SECONDS,
                read_timeout=TIMEOUT_SECONDS,
                retries={"mode": "legacy", "total_max_attempts": 3},
                parameter_validation=False,
            ),
        )
        self._sdk.meta.events.register("before-sign", self._choose_endpoint)
        self._methods = {api: name for name, api in self._sdk.meta.method_to_api_mapping.items()}

    def close(self) -> None:
        self.client.close()
        self._http.clear()
        self._sdk.close()

    def _any_node(self) -> NodeProcess:
        return self._random.choice(list(self._cluster.processes.values()))

    def _choose_endpoint(self, request: Any, **_: object) -> None:
        request.url = urlsplit(request.url)._replace(netloc=str(self._any_node().dynamodb)).geturl()

    def dynamodb(self, operation: str, **request: Any) -> Any:
        """Call the DynamoDB API with boto3. Raises ``CallFailed`` for a temporary error."""
        try:
            response = getattr(self._sdk, self._methods[operation])(**request)
        except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
            raise CallFailed(NO_RESPONSE, str(error), True) from error
        except exceptions.ClientError as error:
            name = error.response["Error"]["Code"]
            if name not in (*RETRIED, *CONFLICTS, CONDITION_FAILED):
                raise
            was_retried = error.response["ResponseMetadata"]["RetryAttempts"] > 0
            raise CallFailed(name, str(error), was_retried or name in UNCERTAIN) from error
        del response["ResponseMetadata"]
        return response

    def items(self, operation: str, **request: Any) -> list[Any]:
        """Return the items on all pages of a Query or Scan."""
        items = []
        while True:
            page = self.dynamodb(operation, **request)
            items += page["Items"]
            if "LastEvaluatedKey" not in page:
                return items
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    def http(self, method: str, path: str, body: bytes | None = None) -> bytes | None:
        """Return the body of the response, or None if a GET finds nothing."""
        url = f"https://{self._any_node().http}{path}"
        try:
            response = self._http.request(method, url, body=body)
        except urllib3.exceptions.HTTPError as error:
            was_sent = not isinstance(error, urllib3.exceptions.NewConnectionError)
            raise CallFailed(NO_RESPONSE, str(error), was_sent) from error
        if response.status in (503, 504):
            raise CallFailed(f"HTTP {response.status}", response.data, response.status == 504)
        if response.status == 404 and method == "GET":
            return None
        assert response.status < 300, (url, response.status, response.data)
        return response.data
