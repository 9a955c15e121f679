"""Shows node names instead of member ids in log events.

The protocol reports members by their numeric ids, but operators know nodes by name. Each field
that holds an id therefore gets a companion field with the name. The JSON log contains both, and
the text log shows the name in place of the id.
"""

from collections.abc import Iterable
from typing import Any, Final

from structlog.typing import EventDict, WrappedLogger

from kvorum.model.cluster.topology import Member

# Maps each event field that holds a member id to the field for the member's name.
NAME_FIELDS: Final = {"member": "member_name", "by": "by_name"}
# The value of ``by`` in a failure detector event if the member reported its own state.
SELF_REPORTED: Final = 0


class MemberNames:
    """The names of all members that this node has known since it started.

    Members that have left are remembered, because events such as ``peer_lost`` can follow their
    removal from the topology.
    """

    def __init__(self) -> None:
        self._names: dict[int, str] = {}

    def learn(self, members: Iterable[Member]) -> None:
        self._names.update((member.id, member.name) for member in members)

    def with_names(self, detail: dict[str, Any]) -> dict[str, Any]:
        """Return an event's fields, plus the name for each known member id among them."""
        fields = dict(detail)
        for id_field, name_field in NAME_FIELDS.items():
            member = fields.get(id_field)
            if id_field == "by" and member == SELF_REPORTED:
                member = fields.get("member")
            if member in self._names:
                fields[name_field] = self._names[member]
        return fields


def replace_ids_with_names(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """A structlog processor for the text log that shows ``member=b`` instead of ``member=2``."""
    for id_field, name_field in NAME_FIELDS.items():
        if name_field in event:
            event[id_field] = event.pop(name_field)
    return event
