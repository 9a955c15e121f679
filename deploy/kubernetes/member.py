"""Adds a pod's node to the cluster or removes it when the StatefulSet is scaled.

``member.py stop`` is the pod's preStop hook. If the StatefulSet was scaled down and no longer
includes this pod, the node leaves the cluster, and the pod keeps running until the other nodes have
its data. A restart, an update, a drained machine or scaling to 0 only stops the node, which remains
a member and keeps its data.

``member.py start`` runs in an init container. If the node has left the cluster, its data directory
is deleted so that it can join as a new member. If the pod was stopped before the node had finished
leaving, the node remains a member.
"""

import json
import os
import shutil
import socket
import ssl
import sys
import time
import urllib.request
from ipaddress import ip_address
from pathlib import Path

import kvorum

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
RETRY_SECONDS = 5.0
API_TIMEOUT_SECONDS = 60.0  # How long to retry if the Kubernetes API does not respond.


class Pod:
    """A pod and the kvorum node that runs in it."""

    def __init__(self, name: str, set_url: str, nodes: str, data: Path) -> None:
        self.name = name
        self.set_url = set_url  # The StatefulSet's URL in the Kubernetes API.
        self.nodes = nodes  # Addresses of nodes. At least one must be reachable.
        self.data = data  # The node's data directory.
        self.leaving = data.with_name("leaving")  # Created when the node starts to leave.

    def is_wanted(self) -> bool:
        """Return whether the node should remain a member, as it does unless it was scaled away."""
        request = urllib.request.Request(self.set_url)
        context = None
        if self.set_url.startswith("https:"):
            request.add_header("Authorization", f"Bearer {(ACCOUNT / 'token').read_text()}")
            context = ssl.create_default_context(cafile=str(ACCOUNT / "ca.crt"))
        with urllib.request.urlopen(request, timeout=10, context=context) as response:
            stateful_set = json.load(response)
        first = stateful_set["spec"].get("ordinals", {}).get("start", 0)
        replicas = stateful_set["spec"]["replicas"]
        if not replicas or "deletionTimestamp" in stateful_set["metadata"]:
            return True
        return int(self.name.rpartition("-")[2]) < first + replicas

    def stop(self) -> None:
        """Block until the node may be stopped. A leaving node exits by itself when it is done."""
        api_responded_at = time.monotonic()
        while True:
            try:
                if self.is_wanted():
                    self._stay()
                    return
                api_responded_at = time.monotonic()
                if not self.leaving.exists():
                    with kvorum.connect(self.nodes) as client:
                        client.change_member(self.name, "leave")
                    self.leaving.touch()
                    print(f"{self.name} is leaving the cluster", flush=True)
            except (OSError, kvorum.KvorumError) as error:
                print(f"{self.name} cannot leave yet: {error}", flush=True)
                # Without the Kubernetes API, assume a restart, which must never remove the node.
                if time.monotonic() - api_responded_at > API_TIMEOUT_SECONDS:
                    return
            time.sleep(RETRY_SECONDS)

    def start(self) -> None:
        """Delete the data directory if the node has left the cluster."""
        if not self.leaving.exists():
            return
        with kvorum.connect(self.nodes) as client:
            members = [member.name for member in client.learn_topology().members]
        if self.name in members:
            self._stay()
            return
        shutil.rmtree(self.data, ignore_errors=True)  # The other nodes have its data.
        self.leaving.unlink()

    def _stay(self) -> None:
        if self.leaving.exists():
            with kvorum.connect(self.nodes) as client:
                client.change_member(self.name, "stay")
            self.leaving.unlink()


def wait_for_name(host: str, address: str) -> None:
    """Block until the pod's DNS name resolves to its address, so that the node can listen on it.

    DNS servers can return the address of the previous pod for half a minute.
    """
    own = ip_address(address)
    while True:
        try:
            resolved = {info[4][0] for info in socket.getaddrinfo(host, None)}
        except socket.gaierror:
            resolved = set()
        if own in map(ip_address, resolved):
            return
        time.sleep(1.0)


def main() -> None:
    """Run ``start`` or ``stop`` for the pod that the environment variables describe."""
    name, namespace = os.environ["POD_NAME"], os.environ["POD_NAMESPACE"]
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    server = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    owner = name.rpartition("-")[0]
    pod = Pod(
        name,
        f"{server}/apis/apps/v1/namespaces/{namespace}/statefulsets/{owner}",
        os.environ["KVORUM_NODES"],
        Path("/var/lib/kvorum/node"),
    )
    if sys.argv[1] == "stop":
        pod.stop()
    else:
        wait_for_name(f"{name}.{owner}.{namespace}.svc", os.environ["POD_IP"])
        pod.start()


if __name__ == "__main__":
    main()
