"""The environment variables that configure the clients of the commands and the load generator."""

import os
from typing import Final

from kvorum.base.text_encoding import bare
from kvorum.client.net.credentials import SECURE_VARIABLE

ZONE_VARIABLE: Final = "KVORUM_ZONE"
REGION_VARIABLE: Final = "KVORUM_REGION"


def region_of_client() -> str:
    """Return the value of ``KVORUM_REGION``, or an empty string if it is not set."""
    return bare(os.environ.get(REGION_VARIABLE, ""))


def zone_of_client() -> str:
    """Return the value of ``KVORUM_ZONE``, or an empty string if it is not set."""
    return bare(os.environ.get(ZONE_VARIABLE, ""))


def secure_file() -> str:
    """Return the value of ``KVORUM_SECURE``, or an empty string if it is not set."""
    return bare(os.environ.get(SECURE_VARIABLE, ""))
