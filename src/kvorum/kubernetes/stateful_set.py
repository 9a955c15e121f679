"""Relates the pods of a StatefulSet to the members of a cluster."""

import re
from dataclasses import dataclass

from kvorum.client.net.addresses import DEFAULT_PORT, Address
from kvorum.kubernetes.api import Api, Object, is_deleted, version_of
from kvorum.model.cluster.topology import Member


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


@dataclass(frozen=True)
class StatefulSet:
    """The state of a StatefulSet at one moment."""

    name: str
    namespace: str
    replicas: int  # 0 also if the StatefulSet is being deleted.
    first_ordinal: int = 0
    version: str = ""

    @classmethod
    def of_pod(cls, api: Api, pod: str) -> "StatefulSet":
        name = set_name_of(pod)
        item = api.get(f"statefulsets/{name}")
        replicas = 0 if is_deleted(item) else item["spec"]["replicas"]
        first = item["spec"].get("ordinals", {}).get("start", 0)
        return cls(name, api.namespace, replicas, first, version_of(item))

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
