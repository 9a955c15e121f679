"""Records that a cluster has run, so that pods with empty volumes never create it a second time.

The record is an annotation of the Lease, and of the volume claims of the first three pods. Any one
copy is enough. Deployment tools may delete or replace the Lease, but they do not manage the claims.
"""

from collections.abc import Iterator
from typing import Final

from kvorum.kubernetes.api import Api, Object, annotations_of, version_of
from kvorum.kubernetes.lease import read_lease
from kvorum.kubernetes.stateful_set import set_name_of

STARTED_CLUSTER: Final = "kvorum/started-cluster"
ENGINE: Final = "kvorum/engine"
# The pods' Role lists these claims by name, so that pods cannot change other applications' claims.
MARKED_CLAIMS: Final = 3


def has_started(api: Api, pod: str, cluster_id: bytes) -> bool:
    return any(
        annotations_of(item).get(STARTED_CLUSTER) == cluster_id.hex()
        for _, item in marked_objects(api, set_name_of(pod))
    )


def mark_started(api: Api, pod: str, cluster_id: bytes, engine: str) -> None:
    """Record the cluster of a running node, and its engine for ``upgrade_guards.py``."""
    for path, item in marked_objects(api, set_name_of(pod)):
        marks = {STARTED_CLUSTER: cluster_id.hex()}
        if engine and item["metadata"]["name"] == f"data-{pod}":
            marks[ENGINE] = engine
        if not marks.items() <= annotations_of(item).items():
            api.update(path, version_of(item), {"metadata": {"annotations": marks}})


def marked_objects(api: Api, name: str) -> Iterator[tuple[str, Object]]:
    """Yield the path and the contents of each object that has a copy of the record."""
    # Read the Lease first, which fails while the pod's Role is not in effect yet.
    yield f"leases/{name}", read_lease(api, name)
    for ordinal in range(MARKED_CLAIMS):
        path = f"persistentvolumeclaims/data-{name}-{ordinal}"
        if (claim := api.find(path)) is not None:
            yield path, claim
