"""Refuses values of the chart that would harm the existing cluster.

The chart's Job runs these checks, because templates cannot see the cluster under ``helm template``.
"""

from collections.abc import Sequence

from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.api import Api, Object, annotations_of, is_deleted
from kvorum.kubernetes.founding import ENGINE
from kvorum.kubernetes.node_process import option_in
from kvorum.kubernetes.stateful_set import claims_of, pods_of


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
        # The StatefulSet counts only if no node has recorded its engine.
        _check_engine([*claims, item] if item else claims, engine)
    if item is not None:
        # A rollout reaches the first pod last, so that pod shows whether the rollout has finished.
        _check_tls(pods[0] if pods else item["spec"]["template"], tls_mode)


def _check_engine(records: Sequence[Object], engine: str) -> None:
    used = next(filter(None, (annotations_of(record).get(ENGINE) for record in records)), engine)
    if used != engine:
        raise SettingsInvalid(
            f"the volumes use engine={used}, which cannot be changed. Keep that value, or restore "
            "a backup into a new release"
        )


def _check_tls(pod: Object, wanted: str) -> None:
    [command] = [each["command"] for each in pod["spec"]["containers"] if each["name"] == "node"]
    if not option_in(command, "--secure"):
        current = "disabled"
    else:
        current = "optional" if "--allow-insecure-network" in command else "required"
    if {current, wanted} == {"disabled", "required"}:
        raise SettingsInvalid(
            f"pods with tls.mode={wanted} could not reach those with tls.mode={current}. Upgrade "
            "to tls.mode=optional first, and wait for the rollout"
        )
