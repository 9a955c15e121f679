"""Keeps the newest access key of each declared user in that user's Secret.

Only the cluster knows a key's number and salt, and they change with a restore or a rotation. The
chart's Job therefore creates the Secrets empty, and the first pod fills them. A pod may not create
Secrets itself, because it could then create one with the token of another service account.
"""

from base64 import b64encode
from collections.abc import Iterable
from typing import Final

from kvorum.client.net.credentials import format_connection_url, pem_of, read_ca, read_users_key
from kvorum.client.ops.control_requests import make_list_users
from kvorum.client.sync_client import Client
from kvorum.kubernetes.api import Api, version_of
from kvorum.kubernetes.stateful_set import address_of
from kvorum.model.cluster.topology import DEFAULT_N
from kvorum.model.users import AclRegister, key_of

FIELDS: Final = ("url", "username", "password", "ca.pem")


def create_secrets(api: Api, name: str, users: Iterable[str], is_new_cluster: bool) -> None:
    """Create the missing Secrets. Empty those of an earlier cluster, whose keys do not work."""
    for user in users:
        secret_name = f"{name}-user-{user}"
        secret = api.find(f"secrets/{secret_name}")
        if secret is None:
            api.create("secrets", {"metadata": {"name": secret_name, "labels": {"app": name}}})
        elif is_new_cluster:
            api.update(
                f"secrets/{secret_name}", version_of(secret), {"data": dict.fromkeys(FIELDS)}
            )


def publish_keys(api: Api, name: str, client: Client, users: Iterable[str], file: str) -> None:
    """Update the Secrets of these users. ``file`` has the cluster's secret and CA certificates."""
    listed = client.runtime.run(make_list_users()).users
    registers = {register.user: register for register in listed if not register.tables}
    pods = [f"{name}-{ordinal}" for ordinal in range(DEFAULT_N)]
    addresses = ",".join(str(address_of(pod, api.namespace)) for pod in pods)
    for user in users:
        if user in registers:
            path = f"secrets/{name}-user-{user}"
            secret, data = api.get(path), _credentials(registers[user], addresses, file)
            if not data.items() <= secret.get("data", {}).items():
                api.update(path, version_of(secret), {"data": data})


def _credentials(user: AclRegister, addresses: str, file: str) -> dict[str, str]:
    authorities, key_name = read_ca(file), f"{user.user}.{user.last}"
    key = key_of(read_users_key(file), user.user, user.last, user.salts_of(user.last)[0])
    url = format_connection_url(addresses, b"".join(authorities), key_name, key)
    texts = url, key_name, key, "".join(map(pem_of, authorities))
    return {
        field: b64encode(text.encode()).decode() for field, text in zip(FIELDS, texts, strict=True)
    }
