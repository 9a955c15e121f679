"""Reads one DynamoDB table through boto3, at a limited rate. This module needs ``[compare]``."""

import re
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final

import boto3
from botocore import exceptions
from botocore.config import Config
from botocore.session import Session

from kvorum.api.dynamodb.schema.attribute_values import Item
from kvorum.base.retry import Retry
from kvorum.errors import CommandFailed, SettingsInvalid

GET_ITEMS_MAX: Final = 100  # The limit of BatchGetItem.
SCAN_ITEMS_MAX: Final = 1000
THROTTLED: Final = (
    "ThrottlingException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
)


class Unreadable(CommandFailed):
    """A table cannot be read. As in ``diff``, the exit code 1 is left for differences."""

    exit_code = 2


def connect(option: str, url: str, profile: str) -> Any:
    """Return a client that has only the profile's credentials. Raises ``SettingsInvalid``."""
    try:
        if not (url and profile):  # With an empty value, boto3 would use its default.
            raise ValueError("the URL and the profile must not be empty")
        session = Session(profile=profile)
        settings = session.get_scoped_config()
        # Otherwise, a profile without credentials would silently use those of this machine.
        for provider in ("container-role", "iam-role"):
            session.get_component("credential_provider").remove(provider)
        if session.get_credentials() is None:
            raise ValueError("the profile has no credentials; add them with `aws configure`")
        # The profile's settings come first, because environment variables would apply to both ends.
        return boto3.Session(botocore_session=session).client(
            "dynamodb",
            endpoint_url=url,
            region_name=settings.get("region"),
            verify=settings.get("ca_bundle"),
            config=Config(connect_timeout=5, retries={"total_max_attempts": 2}),
        )
    except (exceptions.BotoCoreError, exceptions.ClientError, ValueError) as error:
        raise SettingsInvalid(f"{option} {url} with the profile {profile}: {error}") from None


def _is_transient(error: Exception) -> bool:
    if isinstance(error, exceptions.ClientError):
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        return status >= 500 or error.response["Error"].get("Code") in THROTTLED
    return isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError)


class RemoteTable:
    """A table at an endpoint. All reads are strongly consistent, and raise ``Unreadable``."""

    def __init__(self, client: Any, name: str, items_per_second: int) -> None:
        self._client = client
        self._name = name
        self._rate = items_per_second
        self._next_read_at = 0.0
        # A wrong address should fail at once, whereas a long comparison should survive a restart.
        self._has_responded = False
        described = self._call("describe_table", TableName=name)
        if "Table" not in described:
            raise Unreadable(f"{client.meta.endpoint_url} is not a DynamoDB endpoint")
        self.description: dict[str, Any] = described["Table"]
        self.key_names = [key["AttributeName"] for key in self.description["KeySchema"]]
        expiry = self._call("describe_time_to_live", TableName=name)["TimeToLiveDescription"]
        is_enabled = expiry["TimeToLiveStatus"] in ("ENABLED", "ENABLING")
        self.expiry_attribute: str = expiry["AttributeName"] if is_enabled else ""

    def pages(self, keys_only: bool) -> Iterator[list[Item]]:
        """Scan the table."""
        request = self._options(keys_only) | {"Limit": min(SCAN_ITEMS_MAX, self._rate)}
        while True:
            page = self._call("scan", TableName=self._name, **request)
            self._count(len(page["Items"]))
            yield page["Items"]
            if "LastEvaluatedKey" not in page:
                return
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    def get(self, keys: Sequence[Item], keys_only: bool = False) -> Iterator[Item]:
        """Yield the items that exist, in any order. The keys must be distinct."""
        size = min(GET_ITEMS_MAX, self._rate)
        for start in range(0, len(keys), size):
            left, retry = list(keys[start : start + size]), Retry(None)
            while left:
                request = {self._name: self._options(keys_only) | {"Keys": left}}
                response = self._call("batch_get_item", RequestItems=request)
                left = response.get("UnprocessedKeys", {}).get(self._name, {}).get("Keys", [])
                self._count(len(request[self._name]["Keys"]) - len(left))
                yield from response["Responses"].get(self._name, ())
                if left and not retry.pause(remaining=len(left)):
                    raise self._failure(f"{len(left)} items have been unavailable for a minute")

    def _options(self, keys_only: bool) -> dict[str, Any]:
        if not keys_only:
            return {"ConsistentRead": True}
        names = {f"#{at}": name for at, name in enumerate(self.key_names)}
        projection = {"ProjectionExpression": ",".join(names), "ExpressionAttributeNames": names}
        return {"ConsistentRead": True, **projection}

    def _count(self, items: int) -> None:
        self._next_read_at += items / self._rate

    def _call(self, operation: str, **request: Any) -> Any:
        time.sleep(max(0, self._next_read_at - time.monotonic()))
        self._next_read_at = time.monotonic()
        retry = Retry(None)
        while True:
            try:
                response = getattr(self._client, operation)(**request)
            except (exceptions.BotoCoreError, exceptions.ClientError) as error:
                if not (self._has_responded and _is_transient(error) and retry.pause(error)):
                    raise self._failure(error) from None
            else:
                self._has_responded = True
                return response

    def _failure(self, cause: object) -> Unreadable:
        if isinstance(cause, exceptions.SSLError) and "CERTIFICATE_VERIFY_FAILED" in str(cause):
            reason = re.search(r"verify failed: (.*?)\.?(?: \(_ssl|$)", str(cause))
            cause = (
                f"its TLS certificate is not trusted{f' ({reason[1]})' if reason else ''}. Check "
                "the host name, and the profile's ca_bundle. For a kvorum cluster, that is a file "
                "with the output of `kvorum secure ca`"
            )
        return Unreadable(f"cannot read {self._name} at {self._client.meta.endpoint_url}: {cause}")
