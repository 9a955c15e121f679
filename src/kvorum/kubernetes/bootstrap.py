"""Creates a cluster's Secrets, in the Job that runs at each installation and upgrade of the chart.

The Secrets do not belong to the Helm release, so they survive its removal, as the volumes do. Only
this Job's service account can read them through the API, which keeps the CA's key from the nodes.
"""

import os
from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Final

from kvorum.base.config import MEANINGS
from kvorum.cli.node.settings import read_config
from kvorum.errors import SettingsInvalid
from kvorum.kubernetes.api import Api, Object, annotations_of, version_of
from kvorum.kubernetes.founding import STARTED_CLUSTER
from kvorum.kubernetes.stateful_set import address_of, claims_of, pods_of
from kvorum.kubernetes.user_secrets import create_secrets
from kvorum.model.cluster.topology import (
    DEFAULT_N,
    ENTROPY_BYTES,
    Member,
    encode_topology,
    make_topology,
)
from kvorum.server.disk.datadir import TOPOLOGY_FILE
from kvorum.server.tls.certificates import new_cluster

CLUSTER_FILE: Final = "cluster.pem"


def check_settings(names: Iterable[str]) -> None:
    """Check the names of the chart's settings, and their values in the environment."""
    read_config(None)
    if unknown := [name for name in names if name not in MEANINGS]:
        raise SettingsInvalid(
            f"settings.{unknown[0]}: there is no such setting; `kvorum settings` lists all settings"
        )


def bootstrap(api: Api, name: str, replicas: int, partitions: int, users: Iterable[str]) -> None:
    """Define a new cluster unless the StatefulSet ``name`` has volumes, and create the Secrets."""
    secret_name = f"{name}-cluster"
    secret = api.find(f"secrets/{secret_name}")
    files = {key: b64decode(text) for key, text in (secret or {}).get("data", {}).items()}
    claims = claims_of(api, name)
    if TOPOLOGY_FILE not in files and _are_unused(api, name, claims):
        claims = []
    volumes = [claim["metadata"]["name"] for claim in claims]
    if CLUSTER_FILE not in files:
        if volumes:
            raise SettingsInvalid(
                f"the volumes {', '.join(volumes)} exist, but the Secret {secret_name} with their "
                f"keys does not. Restore it with `kubectl create secret generic {secret_name} "
                f"--from-file={CLUSTER_FILE}`, or use another release name for a new cluster"
            )
        files[CLUSTER_FILE] = new_cluster().encode()
    pods = [f"{name}-{ordinal}" for ordinal in range(DEFAULT_N)]
    is_new_cluster = not (volumes or (files.get(TOPOLOGY_FILE) and _can_start_pods(api, name)))
    if volumes:
        files.setdefault(TOPOLOGY_FILE, b"")  # The volumes have the topology.
    elif is_new_cluster:
        founders = tuple(
            Member(number, pod, *address_of(pod, api.namespace))
            for number, pod in enumerate(pods[: replicas or DEFAULT_N], 1)
        )
        topology = make_topology(founders, DEFAULT_N, partitions, os.urandom(ENTROPY_BYTES))
        files[TOPOLOGY_FILE] = encode_topology(topology)
    _save(api, name, secret_name, secret, files)
    create_secrets(api, name, users, is_new_cluster)


def _can_start_pods(api: Api, name: str) -> bool:
    """Return whether a pod could read the initial topology while it is being replaced."""
    item = api.find(f"statefulsets/{name}")
    return item is not None and item["spec"]["replicas"] > 0


def _are_unused(api: Api, name: str, claims: list[Object]) -> bool:
    """Return whether the claims belong to a new StatefulSet, whose pods wait for the Secret.

    That is the case with ``kubectl apply``, which does not wait for the Job.
    """
    if not claims or (item := api.find(f"statefulsets/{name}")) is None:
        return False
    created = item["metadata"]["creationTimestamp"]
    records = filter(None, [*claims, api.find(f"leases/{name}")])
    return (
        all(claim["metadata"]["creationTimestamp"] >= created for claim in claims)
        and not any(STARTED_CLUSTER in annotations_of(record) for record in records)
        and all(pod["status"]["phase"] == "Pending" for pod in pods_of(api, name))
    )


def delete_earlier_jobs(api: Api, name: str, job: str) -> None:
    """Delete the Jobs for other values, so that kubectl runs them again if those values return."""
    selectors = f"labelSelector=app={name}-bootstrap&fieldSelector=metadata.name!={job}"
    api.request("DELETE", f"jobs?{selectors}&propagationPolicy=Background")


def _save(api: Api, app: str, name: str, old: Object | None, files: dict[str, bytes]) -> None:
    """Write a Secret, or fail if another Job has written it since ``old`` was read."""
    secret = {
        "metadata": {"name": name, "labels": {"app": app}},
        "data": {key: b64encode(content).decode() for key, content in files.items()},
    }
    if old is None:
        api.create("secrets", secret)
    else:
        api.update(f"secrets/{name}", version_of(old), secret)
