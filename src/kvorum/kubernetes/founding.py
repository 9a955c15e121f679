"""Records that a cluster has run, so that pods with empty volumes never create it a second time.

The record is an annotation of the Lease, and of the volume claims of the first three pods. Any one
copy is enough. Deployment tools may delete or replace the Lease, but they do not manage the claims.
"""

from collections.abc import Iterator
from http import HTTPStatus
from typing import Final

from kvorum.kubernetes.api import Api, ApiError, Object, annotations_of, version_of
from kvorum.kubernetes.lease import read_lease
from kvorum.kubernetes.stateful_set import set_name_of

STARTED_CLUSTER: Final = "kvorum/started-cluster"
ENGINE: Final = "kvorum/engine"
# The pods' Role lists these claims by name, so that pods cannot change other applications' claims.
MARKED_CLAIMS: Final = 3


def has_started(api: Api, pod: str, cluster_id: bytes) -> bool:
    return any(
        annotations_of(item).get(STARTED_CLUSTER) == cluster_id.hex()
        for _, item in _records(api, set_name_of(pod))
    )


def mark_started(api: Api, pod: str, cluster_id: bytes, engine: str) -> None:
    """Record the cluster of a running node, and its engine for ``upgrade_guards.py``."""
    for path, item in _records(api, set_name_of(pod)):
        marks = {STARTED_CLUSTER: cluster_id.hex()}
        if engine and item["metadata"]["name"] == f"data-{pod}":
            marks[ENGINE] = engine
        if not marks.items() <= annotations_of(item).items():
            api.update(path, version_of(item), {"metadata": {"annotations": marks}})


def _records(api: Api, name: str) -> Iterator[tuple[str, Object]]:
    # Read the Lease first, which fails while the pod's Role is not in effect yet.
    yield f"leases/{name}", read_lease(api, name)
    for ordinal in range(MARKED_CLAIMS):
        path = f"persistentvolumeclaims/data-{name}-{ordinal}"
        try:
            claim = api.find(path)
        except ApiError as error:
            # Compatibility with data of 0.2.0: its manifests give no access to the claims.
            if error.status == HTTPStatus.FORBIDDEN:
                return
            raise
        if claim is not None:
            yield path, claim
