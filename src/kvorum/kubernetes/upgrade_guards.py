"""Refuses upgrades and values of the chart that would harm the existing cluster.

The chart's Job runs these checks, because templates cannot see the cluster under ``helm template``.
"""

from base64 import b64decode
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import compress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import kvorum
from kvorum.client.core.node_connection import NODE_TOO_OLD
from kvorum.errors import KvorumError, SettingsInvalid
from kvorum.kubernetes.api import Api, Object, annotations_of, is_deleted
from kvorum.kubernetes.bootstrap import CLUSTER_FILE
from kvorum.kubernetes.founding import ENGINE
from kvorum.kubernetes.node_process import option_in
from kvorum.kubernetes.sizing import RENDERED
from kvorum.kubernetes.stateful_set import INITIAL, address_of, claims_of, pods_of

# Earlier charts set this annotation if the StatefulSet's manifest contains the size.
RENDERS_SIZE: Final = "kvorum/renders-replicas"
HANDSHAKE_TIMEOUT_SECONDS: Final = 5.0
STOP_ALL_PODS: Final = "See 'Upgrade with all pods stopped' in docs/operate/kubernetes.md"


def check_upgrade(api: Api, name: str, engine: str, tls_mode: str) -> None:
    """Raise ``SettingsInvalid`` unless the StatefulSet ``name`` can take these values."""
    item, pods = api.find(f"statefulsets/{name}"), pods_of(api, name)
    if item is None and any(
        not is_deleted(pod) and not pod["metadata"].get("ownerReferences") for pod in pods[1:]
    ):
        raise SettingsInvalid(
            f"the pods of {name} run without their StatefulSet, and a new one would begin by "
            "deleting all but the first. Re-create it from a copy (see 'Grow the volumes' in "
            "docs/operate/kubernetes.md). Without a copy, delete the pods and repeat this command"
        )
    if claims := claims_of(api, name):
        _check_engine(claims, item, engine)
    if item is not None:
        _check_size_is_not_rendered(item)
        # A rollout reaches the first pod last, so that pod shows whether the rollout has finished.
        _check_tls(pods[0] if pods else item["spec"]["template"], tls_mode)
    _check_releases(api, name, pods)


def _check_size_is_not_rendered(item: Object) -> None:
    """Refuse to remove the size from a manifest, which would reset the size to 1.

    ``statefulset.yaml`` repeats this check for Helm, because the Job may run an earlier image.
    """
    annotations = annotations_of(item)
    if RENDERS_SIZE in annotations or (RENDERED in annotations and INITIAL not in annotations):
        raise SettingsInvalid(
            "the StatefulSet was created by chart 0.2.0, so this upgrade could delete all pods "
            f"but the first. {STOP_ALL_PODS}"
        )


def _check_releases(api: Api, name: str, pods: Sequence[Object]) -> None:
    """Refuse a rollout whose new pods could not join the running ones.

    An image's tag need not name its release, so the nodes are asked. A node that does not respond
    is no obstacle, because the upgrade may be meant to repair it.
    """
    running = [pod for pod in pods if pod.get("status", {}).get("phase") == "Running"]
    if not running:
        return
    secret = api.find(f"secrets/{name}-cluster") or {}
    with TemporaryDirectory() as folder, ThreadPoolExecutor(len(running)) as threads:
        file = Path(folder, CLUSTER_FILE)
        file.write_bytes(b64decode(secret.get("data", {}).get(CLUSTER_FILE, "")))
        verdicts = list(threads.map(lambda pod: _is_too_old(pod, api.namespace, file), running))
    old = [pod["metadata"]["name"] for pod in compress(running, verdicts)]
    if old:
        raise SettingsInvalid(
            f"a release before 0.9.0 runs in {', '.join(old)}, so upgraded pods could not join the "
            "cluster. Upgrade to the chart and image of 0.9.0 first, or stop all pods for the "
            f"upgrade. {STOP_ALL_PODS}"
        )


def _is_too_old(pod: Object, namespace: str, cluster_file: Path) -> bool:
    address = str(address_of(pod["metadata"]["name"], namespace))
    secure = "" if _tls_mode_of(pod) == "disabled" else str(cluster_file)
    try:
        with kvorum.connect(
            address, secure=secure, only_given=True, timeout_seconds=HANDSHAKE_TIMEOUT_SECONDS
        ) as client:
            client.learn_topology()
    except KvorumError as error:
        return NODE_TOO_OLD in str(error)
    return False


def _check_engine(claims: Sequence[Object], item: Object | None, engine: str) -> None:
    """Refuse an engine that some volume does not have. Without one, each node uses its own."""
    used = {annotations_of(claim).get(ENGINE, "") for claim in claims} - {""}
    if not used and item is not None:  # No node has recorded its engine yet.
        used = {annotations_of(item).get(ENGINE, "")} - {""}
    if engine and (others := used - {engine}):
        raise SettingsInvalid(
            f"the volumes use engine={min(others)}, which cannot be changed to {engine}. Leave "
            "that value empty, or restore a backup into a new release"
        )


def _tls_mode_of(pod: Object) -> str:
    [command] = [each["command"] for each in pod["spec"]["containers"] if each["name"] == "node"]
    if not option_in(command, "--secure"):
        return "disabled"
    return "optional" if "--allow-insecure-network" in command else "required"


def _check_tls(pod: Object, wanted: str) -> None:
    current = _tls_mode_of(pod)
    if {current, wanted} == {"disabled", "required"}:
        raise SettingsInvalid(
            f"pods with tls.mode={wanted} could not reach those with tls.mode={current}. Upgrade "
            "to tls.mode=optional first, and wait for the rollout"
        )
