"""The Lease object, whose holder is the pod that was last allowed to stop."""

from kvorum.kubernetes.api import Api, Object, version_of
from kvorum.kubernetes.stateful_set import set_name_of


def read_lease(api: Api, name: str) -> Object:
    """Return the Lease of a StatefulSet. Create it if necessary, because Argo CD does not."""
    # Unlike a POST, an apply can be permitted for a single name.
    path = f"leases/{name}"
    return api.find(path) or api.apply(
        path, "Lease", {"metadata": {"name": name, "labels": {"app": name}}}
    )


class Lease:
    """A snapshot of the Lease. A change fails if another pod has changed it since."""

    def __init__(self, api: Api, pod: str) -> None:
        self._api = api
        self._path = f"leases/{set_name_of(pod)}"
        self._item = read_lease(api, set_name_of(pod))

    def holder(self) -> str:
        """Return the name of the holding pod, or "" if that pod is gone or has been replaced."""
        name, _, uid = self._item.get("spec", {}).get("holderIdentity", "").partition("/")
        pod = self._api.find(f"pods/{name}") if name else None
        return name if pod is not None and pod["metadata"]["uid"] == uid else ""

    def acquire(self, pod: Object) -> None:
        spec = {"holderIdentity": "{name}/{uid}".format_map(pod["metadata"])}
        self._api.update(self._path, version_of(self._item), {"spec": spec})
