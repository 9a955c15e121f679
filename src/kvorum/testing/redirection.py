"""Sends all DynamoDB calls of an unchanged suite to the node, for ``pytest --kvorum-dynamodb``."""

import os
from typing import Any, Final

import pytest

from kvorum.testing.botocore_requests import has_botocore, intercept
from kvorum.testing.dynamodb import DEFAULT_REGION, DynamoDB
from kvorum.testing.moto_adapters import MotoAdapters

CREDENTIALS: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
REGIONS: Final = ("AWS_REGION", "AWS_DEFAULT_REGION")
PROFILES: Final = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE")


def redirect(patch: pytest.MonkeyPatch, node: DynamoDB) -> None:
    """Redirect botocore, and set the variables that subprocesses and other SDKs need.

    Unlike the fixture, this leaves the region and the credentials of the suite as they are, because
    its calls to other services depend on them.
    """
    has_credentials = any(name in os.environ for name in (*CREDENTIALS, *PROFILES))
    for name, value in node.variables().items():
        if name not in REGIONS and not (name in CREDENTIALS and has_credentials):
            patch.setenv(name, value)
    if not has_botocore():
        return
    from botocore.configprovider import BOTOCORE_DEFAUT_SESSION_VARIABLES as SETTINGS
    from botocore.httpsession import ProxyConfiguration

    url = f"{node.endpoint_url}/"
    adapters = MotoAdapters(patch, url)

    def send_to_node(operation: str, request: Any) -> None:
        request.url = url
        adapters.prepare()

    intercept(patch, send_to_node)

    # A variable would defeat the common ``os.environ.setdefault("AWS_DEFAULT_REGION", ...)``.
    name, variables, _, convert = SETTINGS["region"]
    patch.setitem(SETTINGS, "region", (name, variables, DEFAULT_REGION, convert))

    # A client chooses its proxies when it is created, by the endpoint that it has then.
    proxy_url_for = ProxyConfiguration.proxy_url_for

    def proxy_unless_node(configuration: Any, request_url: str) -> Any:
        return None if request_url == url else proxy_url_for(configuration, request_url)

    patch.setattr(ProxyConfiguration, "proxy_url_for", proxy_unless_node)
