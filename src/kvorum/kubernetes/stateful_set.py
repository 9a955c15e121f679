"""Relates the pods of a StatefulSet to the members of a cluster."""

import re
from dataclasses import dataclass
from typing import Final

from kvorum.client.net.addresses import DEFAULT_PORT, Address
from kvorum.kubernetes.api import FIELD_MANAGER, Api, Object, annotations_of, is_deleted, version_of
from kvorum.model.cluster.topology import Member

INITIAL: Final = "kvorum/initial-replicas"  # An annotation that the chart renders.


def set_name_of(pod: str) -> str:
    return pod.rpartition("-")[0]


def ordinal_of(pod: str) -> int:
    return int(pod.rpartition("-")[2])


def address_of(pod: str, namespace: str) -> Address:
    """Return a pod's stable address. The headless Service has the name of the StatefulSet."""
    return Address(f"{pod}.{set_name_of(pod)}.{namespace}.svc", DEFAULT_PORT)


def pods_of(api: Api, name: str) -> list[Object]:
    """Return the pods of a StatefulSet in order, even if the StatefulSet is gone."""
    return _numbered(api.get(f"pods?labelSelector=app={name}")["items"], name)


def claims_of(api: Api, name: str) -> list[Object]:
    return _numbered(api.get("persistentvolumeclaims")["items"], f"data-{name}")


def _numbered(items: list[Object], prefix: str) -> list[Object]:
    pattern = re.compile(rf"{re.escape(prefix)}-\d+")
    found = [item for item in items if pattern.fullmatch(item["metadata"]["name"])]
    return sorted(found, key=lambda item: ordinal_of(item["metadata"]["name"]))


def has_default_size(item: Object) -> bool:
    """Return whether the chart's StatefulSet has one replica although nobody has asked for that.

    The chart omits the size, so Kubernetes sets it to 1 when the object is created or replaced.
    """
    if item["spec"]["replicas"] != 1 or INITIAL not in annotations_of(item):
        return False
    return not any(
        "f:replicas" in owner.get("fieldsV1", {}).get("f:spec", {})
        for owner in item["metadata"].get("managedFields", ())
        if owner.get("subresource") == "scale" or owner.get("manager") == FIELD_MANAGER
    )


@dataclass(frozen=True)
class StatefulSet:
    """The state of a StatefulSet at one moment."""

    name: str
    namespace: str
    replicas: int  # 0 also if the StatefulSet is being deleted.
    first_ordinal: int = 0
    version: str = ""
    # The chart's initial size while ``replicas`` is only Kubernetes' default, and otherwise None.
    initial_replicas: int | None = None

    @classmethod
    def of_pod(cls, api: Api, pod: str) -> "StatefulSet":
        name = set_name_of(pod)
        item = api.get(f"statefulsets/{name}")
        replicas = 0 if is_deleted(item) else item["spec"]["replicas"]
        first = item["spec"].get("ordinals", {}).get("start", 0)
        initial = int(annotations_of(item)[INITIAL]) if has_default_size(item) else None
        return cls(name, api.namespace, replicas, first, version_of(item), initial)

    def manages(self, member: Member) -> bool:
        """Return whether a member runs in this StatefulSet, unlike one on a separate machine."""
        name, _, ordinal = member.name.rpartition("-")
        # The host may have a shorter or longer domain if the initial topology was written by hand.
        domain = [member.name, name, self.namespace]
        labels = member.host.split(".")[: len(domain)]
        return name == self.name and ordinal.isdecimal() and labels in (domain, domain[:2])

    def replicas_to_include(self, pod: str) -> int:
        """Return the lowest replica count at which a pod exists."""
        return ordinal_of(pod) - self.first_ordinal + 1

    def includes(self, pod: str) -> bool:
        return self.replicas_to_include(pod) <= self.replicas
