"""Creates the users that the chart's values declare, and removes those that they no longer do.

The names of the declared users are recorded beside the marks of ``founding.py``. A user who is not
in that record was created by an operator, and is never changed.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from kvorum.cli.cluster.user_commands import Rights
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, OutcomeUnknown
from kvorum.kubernetes.api import Api, annotations_of, version_of
from kvorum.kubernetes.founding import marked_objects

# The options of ``kvorum user add`` for each user, such as ``{"shop": {"write": ["carts"]}}``.
Users = Mapping[str, Mapping[str, Any]]
DECLARED_USERS: Final = "kvorum/users"  # An annotation with names that are separated by spaces.


def apply_users(api: Api, name: str, client: Client, users: Users) -> None:
    """Give these users exactly the declared rights, and remove those that were declared earlier.

    Raises ``OutcomeUnknown``, after it has made all changes, if a revocation is not confirmed. The
    call must then be repeated.
    """
    recorded = {
        user
        for _, item in marked_objects(api, name)
        for user in annotations_of(item).get(DECLARED_USERS, "").split()
    }
    _record(api, name, recorded | users.keys())
    doubts: list[OutcomeUnknown] = []
    existing = {user.name: user.rights for user in client.users()}
    for user in sorted(recorded | users.keys()):
        try:
            if user in users:
                _declare(client, user, Rights(**users[user]).by_table(), existing.get(user))
            else:
                # A user who is not listed may have a removal that is not confirmed yet. The request
                # is refused only if the user has never existed.
                with suppress(BadRequest):
                    client.change_user(user, "remove")
        except OutcomeUnknown as error:
            doubts.append(error)
    if doubts:
        raise doubts[0]
    _record(api, name, users)


def _declare(
    client: Client, user: str, rights: dict[str, str], current: dict[str, str] | None
) -> None:
    if current is None:
        client.change_user(user, "add", rights=rights)
    elif current != rights:
        client.change_user(user, "set", rights=dict.fromkeys(current, "none") | rights)


def _record(api: Api, name: str, users: Iterable[str]) -> None:
    text = " ".join(sorted(users))
    for path, item in marked_objects(api, name):
        if annotations_of(item).get(DECLARED_USERS) != text:
            changes = {"metadata": {"annotations": {DECLARED_USERS: text}}}
            api.update(path, version_of(item), changes)
