"""Stands in for the kubelets of all machines, a volume provisioner, DNS and a metrics adapter."""

import logging
from contextlib import suppress
from itertools import count
from threading import Thread

from tests.support.kubernetes import api, custom_metrics
from tests.support.kubernetes.dns import DnsServer
from tests.support.kubernetes.pod import Pod

pods: dict[str, Pod] = {}
addresses = (f"10.244.{number // 250}.{number % 250 + 1}" for number in count(250))


def on_pod(item: api.Object, is_gone: bool) -> None:
    metadata = item["metadata"]
    if "nodeName" not in item["spec"]:
        return
    if metadata["uid"] not in pods:
        pods[metadata["uid"]] = pod = Pod(item, next(addresses))
        Thread(target=pod.run).start()
    if is_gone or "deletionTimestamp" in metadata:
        pods[metadata["uid"]].delete(metadata.get("deletionGracePeriodSeconds", 0))


def on_claim(claim: api.Object, is_gone: bool) -> None:
    metadata, spec = claim["metadata"], claim["spec"]
    if is_gone or "volumeName" in spec:
        return
    name = metadata["uid"]
    volume = {
        "capacity": spec["resources"]["requests"],
        "accessModes": spec["accessModes"],
        "storageClassName": spec.get("storageClassName", ""),
        "hostPath": {"path": str(api.state() / "memory" / name)},
        "claimRef": {key: metadata[key] for key in ("name", "namespace", "uid")},
    }
    with suppress(LookupError):  # An earlier version of the claim may have got the volume.
        api.call("/api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": volume})
        # A change of the claim makes the controller bind it at once.
        path = "/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}".format_map(metadata)
        api.call(path, "PATCH", {"spec": {"volumeName": name}})


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    dns = DnsServer()
    for watched in (
        ("/api/v1/pods", on_pod),
        ("/api/v1/persistentvolumeclaims", on_claim),
        ("/apis/discovery.k8s.io/v1/endpointslices", dns.on_endpoints),
    ):
        Thread(target=api.watch, args=watched).start()
    Thread(target=custom_metrics.serve).start()
    dns.serve()
