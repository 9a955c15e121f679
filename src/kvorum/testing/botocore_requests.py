"""Intercepts the DynamoDB requests of botocore, and of the SDKs that are built on it."""

from collections.abc import Callable
from importlib.util import find_spec
from typing import Any, Final

import pytest

TARGET_PREFIXES: Final = ("DynamoDB_", "DynamoDBStreams_")


def has_botocore() -> bool:
    return find_spec("botocore") is not None


def intercept(patch: pytest.MonkeyPatch, on_request: Callable[[str, Any], None]) -> None:
    """Pass the operation's name and the ``AWSPreparedRequest`` of each request to a function.

    This patches the last step before a request is sent, so it applies to existing clients too, and
    comes before moto looks at the URL. botocore may prepare the same request several times.
    """
    if not has_botocore():
        return  # The suite uses another SDK.
    from botocore.awsrequest import AWSRequest

    prepare = AWSRequest.prepare

    def prepare_and_intercept(request: Any) -> Any:
        prepared = prepare(request)
        target = prepared.headers.get("X-Amz-Target", "")
        target = target.decode("latin-1") if isinstance(target, bytes) else target
        if target.startswith(TARGET_PREFIXES):
            on_request(target.rpartition(".")[2], prepared)
        return prepared

    patch.setattr(AWSRequest, "prepare", prepare_and_intercept)
