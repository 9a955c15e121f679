"""Deliberate refusals and hangs, none of which loses data or gives a wrong value.

``tests/simulation/simulator/test_availability.py`` shows that the default seeds catch each of them.
"""

from kvorum.errors import BAD_REQUEST, OVERLOADED, QUORUM_NOT_MET, TOO_MANY_SIBLINGS
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.requests.put import PutCoordinator


def _lacks_owner(coordinator):
    return coordinator.replicas.owner_mask & ~coordinator.replicas.alive()


def _refuse_deletes(patch, code, applies=_lacks_owner):
    write = PutCoordinator._write

    def wrong(self, put, context):
        if put.is_delete and applies(self):
            raise NotWritten(code, "planted")
        write(self, put, context)

    patch.setattr(PutCoordinator, "_write", wrong)


def calls_a_delete_invalid_while_an_owner_is_down(patch):
    _refuse_deletes(patch, BAD_REQUEST)


def demands_all_owners_for_a_delete(patch):
    _refuse_deletes(patch, QUORUM_NOT_MET)


def claims_overload_while_an_owner_is_down(patch):
    _refuse_deletes(patch, OVERLOADED)


def claims_too_many_siblings_while_an_owner_is_down(patch):
    _refuse_deletes(patch, TOO_MANY_SIBLINGS)


def never_responds_to_a_put_while_an_owner_is_down(patch):
    respond = PutCoordinator._respond_ok

    def wrong(self):
        if _lacks_owner(self):
            self.answered = True
        else:
            respond(self)

    patch.setattr(PutCoordinator, "_respond_ok", wrong)


REFUSALS = (
    calls_a_delete_invalid_while_an_owner_is_down,
    demands_all_owners_for_a_delete,
    claims_overload_while_an_owner_is_down,
    claims_too_many_siblings_while_an_owner_is_down,
    never_responds_to_a_put_while_an_owner_is_down,
)
