"""Relates the pods of a StatefulSet to the members of a cluster."""

from dataclasses import dataclass

from kvorum.client.net.addresses import DEFAULT_PORT, Address
from kvorum.kubernetes.api import Api, is_deleted, version_of
from kvorum.model.cluster.topology import Member


def set_name_of(pod: str) -> str:
    return pod.rpartition("-")[0]


def ordinal_of(pod: str) -> int:
    return int(pod.rpartition("-")[2])


def address_of(pod: str, namespace: str) -> Address:
    """Return a pod's stable address. The headless Service has the name of the StatefulSet."""
    return Address(f"{pod}.{set_name_of(pod)}.{namespace}.svc", DEFAULT_PORT)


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
