"""Deliberate mistakes in access control, which the checkers must catch.

``tests/simulation/simulator/test_checkers.py`` runs them.
"""

from typing import Any

from kvorum.errors import NotAllowed
from kvorum.model.users import NO_SALT, AclRegister, UserRegistry
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.members.handshake import Handshakes
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.tables import pending_changes
from kvorum.protocol.tables.table_service import Tables
from kvorum.protocol.tables.user_requests import Accounts
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_users


@caught_by("let in", 26, draw_users)
def versions_all_rights_of_a_user_together(patch: Patch) -> None:
    """A user's rights share one version, so the newest change undoes concurrent changes."""
    original = UserRegistry.merge

    def merge(self: UserRegistry, register: AclRegister) -> bool:
        rights = [right for right in self.all() if right.user == register.user and right.tables]
        if register.tables and any(right.version > register.version for right in rights):
            return False
        return original(self, register)

    patch.setattr(UserRegistry, "merge", merge)


@caught_by("let in", 7, draw_users)
def caches_rights_per_connection(patch: Patch) -> None:
    """A right that was granted once on a connection is never checked again."""
    original = Access.refusal
    # Each connection has its own ``Caller`` object.
    granted: dict[tuple[int, RequiredRight], Caller] = {}

    def refusal(self: Access, caller: Caller, need: RequiredRight, *more: str) -> NotAllowed | None:
        if (id(caller), need) in granted:
            return None
        error = original(self, caller, need, *more)
        if error is None:
            granted[id(caller), need] = caller
        return error

    patch.setattr(Access, "refusal", refusal)


@caught_by("let in", draw=draw_users)
def resets_key_serials(patch: Patch) -> None:
    """A user who is removed and added again gets the first key back."""
    original = Accounts._changed

    def changed(self: Accounts, change: Any) -> list[AclRegister]:
        registers = original(self, change)
        if change.what == "remove":
            return [AclRegister(change.name, "", registers[0].base, 1, 0)]
        if change.what == "add":
            return [AclRegister(change.name, "", registers[0].base, 1, 1), *registers[1:]]
        return registers

    patch.setattr(Accounts, "_changed", changed)


@caught_by("repeated key", draw=draw_users)
def issues_keys_without_a_salt(patch: Patch) -> None:
    """A node that has not heard of a key issues that key a second time."""
    patch.setattr(Tables, "new_salt", lambda self: NO_SALT)


@caught_by("fragile revocation", draw=draw_users)
def confirms_a_revocation_without_a_majority(patch: Patch) -> None:
    patch.setattr(pending_changes, "regions_without_majority", lambda topology, members: [])


@caught_by("impostor", draw=draw_users)
def skips_the_peer_certificate_check(patch: Patch) -> None:
    patch.setattr(Handshakes, "_check_certificate", lambda self, member, proven_name: None)


@caught_by("let in", draw=draw_users)
def admits_everybody_while_it_has_no_users(patch: Patch) -> None:
    """A node with a new disk has no users yet, and behaves as if access control were off."""
    original = Access.refusal

    def holds(self: Access, caller: Caller) -> bool:
        return not self._node.tables.users.users() or original_holds(self, caller)

    def refusal(self: Access, caller: Caller, need: RequiredRight, *more: str) -> NotAllowed | None:
        if not self._node.tables.users.users():
            return None
        return original(self, caller, need, *more)

    original_holds = Access._is_valid
    patch.setattr(Access, "_is_valid", holds)
    patch.setattr(Access, "refusal", refusal)


@caught_by("locked out", draw=draw_users)
def accepts_only_the_newest_key(patch: Patch) -> None:
    """Issuing a new key invalidates the user's older keys, although they were not revoked."""
    original = Access._is_valid

    def is_valid(self: Access, caller: Caller) -> bool:
        user = self._users.user(caller.user)
        return original(self, caller) and (user is None or caller.serial == user.last)

    patch.setattr(Access, "_is_valid", is_valid)


@caught_by("users differ", draw=draw_users)
def ignores_updates_of_known_rights(patch: Patch) -> None:
    """Each node keeps the first version of a right that it receives."""
    original = UserRegistry.merge

    def merge(self: UserRegistry, register: AclRegister) -> bool:
        if register.tables and (register.user, register.tables) in self._registers:
            return False
        return original(self, register)

    patch.setattr(UserRegistry, "merge", merge)
