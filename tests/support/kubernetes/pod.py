"""Imitates the lifecycle of a pod: init containers, readiness, restarts and the grace period.

A pod is ready while all its probes pass. Failed probes do not restart it, because they can also
fail on a busy machine. The container's id is the id of its process group.
"""

import logging
import math
import os
import signal
import ssl
import time
from contextlib import suppress
from http.client import HTTPException
from threading import Event
from urllib.request import urlopen

from tests.support.kubernetes import api
from tests.support.kubernetes.sandbox import Sandbox

POLL_SECONDS = 0.25
RESTART_SECONDS = 2.0
UNVERIFIED = ssl._create_unverified_context()  # The kubelet does not verify certificates either.


class Pod:
    def __init__(self, item: api.Object, address: str) -> None:
        self._item = item
        self._address = address
        [self._main] = item["spec"]["containers"]
        self._path = "/api/v1/namespaces/{namespace}/pods/{name}".format_map(item["metadata"])
        self._deleted = Event()
        self._kill_at = math.inf
        self._started = api.now()
        self._restarts = self._pid = 0

    def delete(self, grace_seconds: int) -> None:
        self._kill_at = min(self._kill_at, time.monotonic() + grace_seconds)
        self._deleted.set()

    def run(self) -> None:
        code = self._run_containers()
        self._report("Failed" if code else "Succeeded")
        self._deleted.wait()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self._item["metadata"]["uid"]}}
        with suppress(LookupError):  # The pod may have been deleted by force.
            api.call(self._path, "DELETE", options)

    def _run_containers(self) -> int:
        sandbox, spec, code = None, self._item["spec"], 1
        while sandbox is None:
            try:
                sandbox = Sandbox(self._item, self._address)
            except LookupError as error:
                logging.info("%s cannot mount a volume: %s", self._path, error)
                if self._deleted.wait(RESTART_SECONDS):
                    return code
        self._report("Pending")
        for container in [*spec.get("initContainers", ()), self._main]:
            is_main = container is self._main
            while not self._deleted.is_set():
                code = self._run_container(sandbox, container)
                logging.info("%s: %s exited with %d", self._path, container["name"], code)
                if spec["restartPolicy"] == "Never" if is_main else code == 0:
                    break
                self._report("Running" if is_main else "Pending")
                self._restarts += not self._deleted.wait(RESTART_SECONDS)
        return code

    def _run_container(self, sandbox: Sandbox, container: api.Object) -> int:
        process = sandbox.start(container)
        self._pid = process.pid
        was_ready, probe_at, is_signaled = None, 0.0, False
        while process.poll() is None and time.monotonic() < self._kill_at:
            if self._deleted.is_set() and not is_signaled:
                process.terminate()
                is_signaled = True
            if container is self._main and time.monotonic() >= probe_at:
                kinds = ("readiness",) if was_ready else ("startup", "liveness", "readiness")
                is_ready = all(map(self._passes, kinds))
                if is_ready != was_ready:
                    self._report("Running", is_ready)
                was_ready, probe_at = is_ready, time.monotonic() + (5 if is_ready else 0.5)
            time.sleep(POLL_SECONDS)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        return process.wait()

    def _passes(self, kind: str) -> bool:
        if f"{kind}Probe" not in self._main:
            return True
        get = self._main[f"{kind}Probe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self._main["ports"]}
        url = f"{get['scheme'].lower()}://{self._address}:{ports[get['port']]}{get['path']}"
        with suppress(OSError, HTTPException), urlopen(url, timeout=5, context=UNVERIFIED):
            return True
        return False

    def _report(self, phase: str, is_ready: bool = False) -> None:
        container = {
            "name": self._main["name"],
            "containerID": f"process://{self._pid}",
            "ready": is_ready,
            "restartCount": self._restarts,
        }
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": api.now()}
        status = {
            "phase": phase,
            "podIP": self._address,
            "podIPs": [{"ip": self._address}],
            "startTime": self._started,
            "conditions": [ready],
            "containerStatuses": [container],
        }
        change = {"metadata": {"uid": self._item["metadata"]["uid"]}, "status": status}
        try:
            api.call(f"{self._path}/status", "PATCH", change)
        except LookupError as error:
            logging.info("%s", error)
