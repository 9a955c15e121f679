"""Derives a node's zone from the machine on which its pod runs."""

from http import HTTPStatus
from typing import Final

from kvorum.kubernetes.api import Api, ApiError

ZONE_LABEL: Final = "topology.kubernetes.io/zone"
MACHINE_PREFIX: Final = "machine:"
ZONE_LENGTH_MAX: Final = 128


def zone_of(api: Api, name: str) -> str:
    """Return the zone of a pod's machine. If that is unknown, the machine is a zone of its own."""
    pod = api.get(f"pods/{name}")
    machine = pod["spec"]["nodeName"]
    labels = pod["metadata"].get("labels", {})  # Kubernetes 1.35 copies the label to the pod.
    if ZONE_LABEL not in labels:
        try:
            labels = api.get(f"/api/v1/nodes/{machine}")["metadata"].get("labels", {})
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:  # The right to read machines is optional.
                raise
    return labels.get(ZONE_LABEL) or f"{MACHINE_PREFIX}{machine}"[:ZONE_LENGTH_MAX]


def should_replace(current: str, found: str) -> bool:
    """Return whether to change a member's zone. A machine's name never replaces a real zone."""
    is_real = bool(current) and not current.startswith(MACHINE_PREFIX)
    return found != current and not (is_real and found.startswith(MACHINE_PREFIX))
