"""Applies the chart's value ``replicas`` to the StatefulSet.

The chart does not render ``spec.replicas``, because every rollback or sync would then undo the work
of the autoscaler or of ``kubectl scale``. Kubernetes therefore creates one pod, which sets the
initial size. Later, the chart's Job changes the size only if the value has changed.

A StatefulSet that is replaced or created again also has one replica. If its cluster exists, the
chart's value could be too small, so ``membership.py`` takes the size from the members instead.
"""

from http import HTTPStatus
from typing import Final

from kvorum.kubernetes.api import Api, ApiError, Object, annotations_of, version_of
from kvorum.kubernetes.stateful_set import INITIAL, claims_of, has_default_size

# The chart renders the first annotation, and the Job writes the second.
RENDERED: Final = "kvorum/replicas"
APPLIED: Final = "kvorum/applied-replicas"
# Each change of a pod's status changes the StatefulSet too, and makes a concurrent write fail.
ATTEMPTS_MAX: Final = 20


def _intended_size(item: Object) -> int:
    """Return the replica count, or the initial size if the count is still Kubernetes' default."""
    replicas: int = item["spec"]["replicas"]
    if replicas == 1 and item["metadata"]["generation"] == 1:
        return int(annotations_of(item).get(INITIAL, replicas))
    return replicas


def set_initial_size(api: Api, name: str, *, is_member: bool = False) -> int:
    """Scale a StatefulSet that the chart has just created. Return the intended replica count.

    ``is_member`` says that this pod's volume belongs to an existing cluster.
    """
    item = api.get(f"statefulsets/{name}")
    size = _intended_size(item)
    if size != item["spec"]["replicas"] and not (is_member and size):
        api.update(f"statefulsets/{name}/scale", version_of(item), {"spec": {"replicas": size}})
    return size


def apply_replicas(api: Api, name: str, value: int, *, is_autoscaled: bool, by_helm: bool) -> None:
    """Scale an existing StatefulSet to ``value``, if that differs from the previous value."""
    path = f"statefulsets/{name}"
    for attempt in range(1, ATTEMPTS_MAX + 1):
        if (item := api.find(path)) is None:
            return
        annotations = annotations_of(item)
        previous = annotations.get(RENDERED)
        if not by_helm:
            # kubectl updates the StatefulSet before the Job runs. With Helm, the Job's own record
            # would be wrong instead, because a rollback runs no Job.
            previous = annotations.get(APPLIED, previous)
        keeps_size = is_autoscaled or previous == str(value)
        size: int | None = _intended_size(item) if keeps_size else value
        if keeps_size and size and has_default_size(item) and _has_earlier_cluster(api, item):
            size = None  # The pods restore the size.
        metadata = {"annotations": {APPLIED: previous if is_autoscaled else str(value)}}
        spec = {"replicas": size}
        try:
            if size is None:
                api.update(path, version_of(item), {"metadata": metadata})
                return
            item = api.update(path, version_of(item), {"metadata": metadata, "spec": spec})
            # Become an owner of the field. Otherwise, a server-side apply that no longer lists the
            # field would reset it to 1.
            identity = {"name": name, "resourceVersion": version_of(item)}
            api.apply(path, "StatefulSet", {"metadata": identity, "spec": spec})
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or attempt == ATTEMPTS_MAX:
                raise
        else:
            return


def _has_earlier_cluster(api: Api, item: Object) -> bool:
    """Return whether a StatefulSet was replaced, or has found the volumes of an earlier one."""
    metadata = item["metadata"]
    return metadata["generation"] > 1 or any(
        claim["metadata"]["creationTimestamp"] < metadata["creationTimestamp"]
        for claim in claims_of(api, metadata["name"])
    )
