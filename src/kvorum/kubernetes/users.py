"""Creates the users that the chart's values declare."""

from collections.abc import Mapping
from typing import Any

from kvorum.cli.cluster.users import Rights
from kvorum.client.sync_client import Client

# The options of ``kvorum user add`` for each user, such as ``{"shop": {"write": ["carts"]}}``.
Users = Mapping[str, Mapping[str, Any]]


def apply_users(client: Client, users: Users) -> None:
    """Give these users exactly the declared rights. Other users are not changed."""
    existing = {user.name: user.rights for user in client.users()}
    for name, options in users.items():
        rights = Rights(**options).by_table()
        if name not in existing:
            client.change_user(name, "add", rights=rights)
        elif existing[name] != rights:
            client.change_user(name, "set", rights=dict.fromkeys(existing[name], "none") | rights)
