"""Deliberate mistakes in access control, which the checkers must catch.

``tests/simulation/test_checkers.py`` runs them.
"""

from typing import Any

from kvorum.model.users import AclRegister, UserRegistry
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.members.handshake import Handshakes
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.tables.users import Accounts
from tests.simulation.mistakes.core import Patch, convicted_of
from tests.support.plans import draw_users


@convicted_of("let in", 26, draw_users)
def one_record_for_each_user(patch: Patch) -> None:
    """A user's rights share one version, so the newest change undoes concurrent changes."""
    honest = UserRegistry.merge

    def merge(self: UserRegistry, register: AclRegister) -> bool:
        rights = [each for each in self.all() if each.user == register.user and each.tables]
        if register.tables and any(each.version > register.version for each in rights):
            return False
        return honest(self, register)

    patch.setattr(UserRegistry, "merge", merge)


@convicted_of("let in", 7, draw_users)
def rights_are_kept_by_connection(patch: Patch) -> None:
    """A right that was granted once on a connection is never checked again."""
    honest = Access.refusal
    # Each connection has its own ``Caller`` object.
    kept: dict[tuple[int, RequiredRight], Caller] = {}

    def refusal(self: Access, caller: Caller, need: RequiredRight) -> str:
        if (id(caller), need) in kept:
            return ""
        text = honest(self, caller, need)
        if not text:
            kept[id(caller), need] = caller
        return text

    patch.setattr(Access, "refusal", refusal)


@convicted_of("let in", draw=draw_users)
def serials_begin_anew(patch: Patch) -> None:
    """A user who is removed and added again gets the first key back."""
    honest = Accounts._changed

    def changed(self: Accounts, wish: Any) -> list[AclRegister]:
        made = honest(self, wish)
        if wish.what == "remove":
            return [AclRegister(wish.name, "", made[0].base, 1, 0)]
        if wish.what == "add":
            return [AclRegister(wish.name, "", made[0].base, 1, 1), *made[1:]]
        return made

    patch.setattr(Accounts, "_changed", changed)


@convicted_of("impostor", draw=draw_users)
def clients_get_the_role_they_want(patch: Patch) -> None:
    patch.setattr(Handshakes, "_check_certificate", lambda self, member, proven_name: None)


@convicted_of("let in", draw=draw_users)
def a_node_without_users_lets_everybody_in(patch: Patch) -> None:
    """A node with a new disk has no users yet, and behaves as if access control were off."""
    honest = Access.refusal

    def holds(self: Access, caller: Caller) -> bool:
        return not self._node.tables.users.users() or honest_holds(self, caller)

    def refusal(self: Access, caller: Caller, need: RequiredRight) -> str:
        if not self._node.tables.users.users():
            return ""
        return honest(self, caller, need)

    honest_holds = Access._is_valid
    patch.setattr(Access, "_is_valid", holds)
    patch.setattr(Access, "refusal", refusal)
