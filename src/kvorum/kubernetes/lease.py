"""The Lease object, in which the pods of a StatefulSet share two facts.

Its holder is the pod that was last allowed to stop. An annotation names the cluster once it has
run, so that a pod with an empty volume does not create the cluster a second time.
"""

from typing import Final

from kvorum.kubernetes.api import Api, Object, version_of
from kvorum.kubernetes.stateful_set import set_name_of

STARTED_CLUSTER: Final = "kvorum/started-cluster"


class Lease:
    """A snapshot of the Lease. A change fails if another pod has changed it since."""

    def __init__(self, api: Api, pod: str) -> None:
        self._api = api
        self._path = f"leases/{set_name_of(pod)}"
        self._item = api.get(self._path)

    def holder(self) -> str:
        """Return the name of the holding pod, or "" if that pod is gone or has been replaced."""
        name, _, uid = self._item.get("spec", {}).get("holderIdentity", "").partition("/")
        pod = self._api.find(f"pods/{name}") if name else None
        return name if pod is not None and pod["metadata"]["uid"] == uid else ""

    def acquire(self, pod: Object) -> None:
        self._update({"spec": {"holderIdentity": "{name}/{uid}".format_map(pod["metadata"])}})

    def has_started(self, cluster_id: bytes) -> bool:
        annotations: dict[str, str] = self._item["metadata"].get("annotations", {})
        return annotations.get(STARTED_CLUSTER) == cluster_id.hex()

    def mark_started(self, cluster_id: bytes) -> None:
        if not self.has_started(cluster_id):
            self._update({"metadata": {"annotations": {STARTED_CLUSTER: cluster_id.hex()}}})

    def _update(self, changes: Object) -> None:
        self._api.update(self._path, version_of(self._item), changes)
