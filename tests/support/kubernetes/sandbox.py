"""Starts a pod's containers as processes, each in a mount namespace with the pod's volumes.

Images, users and resource limits are ignored.
"""

import os
import re
import shlex
import subprocess
from pathlib import Path

from kvorum.server.environment import ERROR_FILE_VARIABLE
from tests.support.kubernetes import api

# The folders that each container has for itself. A mount point elsewhere would change the host.
PRIVATE = ("/run/", "/var/run/", "/var/lib/", "/etc/")
INHERITED = ("PATH", "PYTHONPATH", ERROR_FILE_VARIABLE)


def claimed_folder(namespace: str, claim: str) -> Path:
    item = api.call(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim}")
    return api.state() / "memory" / item["spec"]["volumeName"]


class Sandbox:
    def __init__(self, pod: api.Object, address: str) -> None:
        """Prepare the volumes. Raises ``LookupError`` if the source of one is missing."""
        self._metadata, self._spec = pod["metadata"], pod["spec"]
        self._address = address
        self._namespace = self._metadata["namespace"]
        self._folder = api.state() / "memory" / self._metadata["uid"]
        self._volumes = {volume["name"]: self._volume(volume) for volume in self._spec["volumes"]}
        search = f"{self._namespace}.svc.cluster.local svc.cluster.local cluster.local"
        files = {
            "hosts": "127.0.0.1 localhost\n",
            "nsswitch.conf": "hosts: files dns\n",
            "resolv.conf": f"nameserver 127.0.0.1\nsearch {search}\noptions ndots:5\n",
        }
        self._etc = _filled(self._folder / "etc", files)

    def _volume(self, volume: api.Object) -> Path:
        folder, files = self._folder / volume["name"], {}
        base = f"/api/v1/namespaces/{self._namespace}"
        if source := volume.get("persistentVolumeClaim"):
            folder = claimed_folder(self._namespace, source["claimName"])
        elif source := volume.get("configMap"):
            files = api.call(f"{base}/configmaps/{source['name']}")["data"]
        elif source := volume.get("secret"):
            files = api.secret(self._namespace, source["secretName"])
            files = {item["path"]: files[item["key"]] for item in source.get("items", ())} or files
        elif "projected" in volume:
            pod = {"kind": "Pod", "apiVersion": "v1", "name": self._metadata["name"]}
            request = {"spec": {"boundObjectRef": pod, "expirationSeconds": 86400}}
            path = f"{base}/serviceaccounts/{self._spec['serviceAccountName']}/token"
            token = api.call(path, "POST", request)["status"]["token"]
            files = {"token": token, "ca.crt": (api.state() / "ca.crt").read_text()}
        return _filled(folder, files)

    def start(self, container: api.Object) -> subprocess.Popen[bytes]:
        fields = {f"metadata.{key}": value for key, value in self._metadata.items()}
        fields["status.podIP"] = self._address
        variables = {name: os.environ[name] for name in INHERITED if name in os.environ}
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "6443"}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], text)

        for item in container.get("env", ()):
            if "valueFrom" in item:
                variables[item["name"]] = fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                variables[item["name"]] = expand(item["value"])
        steps = [f"mount -n -t tmpfs tmpfs {path}" for path in ("/run", "/var/lib")]
        steps.append(f"mount -n --bind {self._etc} /etc")
        for mount in container["volumeMounts"]:
            path, mode = mount["mountPath"], "ro" if mount.get("readOnly") else "rw"
            assert path.startswith(PRIVATE), path
            steps.append(f"mount -n --mkdir -o rbind,{mode} {self._volumes[mount['name']]} {path}")
        steps.append(f"cd {container.get('workingDir', '/run')}")
        steps.append(f"exec {shlex.join(map(expand, container['command']))}")
        command = ["unshare", "--mount", "sh", "-c", " && ".join(steps)]
        with (api.state() / "logs" / f"{self._namespace}.{self._metadata['name']}").open(
            "a"
        ) as log:
            return subprocess.Popen(command, env=variables, stdout=log, stderr=log, process_group=0)


def _filled(folder: Path, files: dict[str, str]) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o440)
    return folder
