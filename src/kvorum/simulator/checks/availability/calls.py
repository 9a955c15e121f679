"""Describes a call by what it needs, so that its outcome can be judged."""

from dataclasses import dataclass, field
from typing import Any, cast

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.requests import Get, Put, Request
from kvorum.model.quorum import Durability
from kvorum.simulator.checks.availability.needs import Majority, Need, Read, Write
from kvorum.simulator.plans.plan import TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.wire.client_frames import DEFAULT, READ_FIRST, TOMBSTONE, TOUCH


@dataclass(slots=True, eq=False)
class Call:
    """One call of a client. Without ``needs``, it needs only a node that the client reaches."""

    text: str
    client: SimulatedIoAdapter
    needs: tuple[Need, ...] = ()
    table: str = ""
    # The call's only request, if it concerns one key. Any other call needs every partition.
    request: Request[Any] | None = None
    writes: bool = False
    target: int = 0  # The only member that may serve the call, or 0 for any member.
    is_page: bool = False  # Whether the call is one round of a listing's requests.
    sent_to: set[int] = field(default_factory=set)  # The members to which a put has been sent.
    items: list[str] = field(default_factory=list)  # The DynamoDB items that it writes or locks.
    # What a write looks for first, if that is more than it needs.
    preferred: tuple[Need, ...] = ()
    own_quorum: int = 0  # The ``r`` or ``w`` that the call itself names, if any.
    # The time that the call needs after a trouble, beyond the recovery of the nodes.
    settle_us: int = 0
    began: int = -1  # By default, now.

    def __post_init__(self) -> None:
        if self.began < 0:
            self.began = self.client.world.schedule.now


def call_of(text: str, client: SimulatedIoAdapter, table: TablePlan, request: Request[Any]) -> Call:
    """Describe a get, a put or the read of a range."""
    call = Call(text, client, (), table.name, request, request.is_write, request.target)
    if table.atomic:
        call.needs = (Majority.OF_OWNERS,)
    elif isinstance(request, Put):
        call.needs, call.own_quorum = _needs_of_put(table, request), request.options.w
        call.preferred = (Write(call.own_quorum or table.w, sloppy=False),)
        call.preferred += (Read(table.r),) if request.flags & READ_FIRST else ()
    else:
        r = request.query.r if isinstance(request, ControlRequest) else cast("Get", request).r
        call.needs, call.own_quorum = (
            (Read(r or table.r, table.sloppy and not r and table.w > 1),),
            r,
        )
    return call


def _needs_of_put(table: TablePlan, put: Put[Any]) -> tuple[Need, ...]:
    w, level = put.options.w or table.w, put.options.durability
    durability = table.durability if level == DEFAULT else Durability(level)
    is_removal = bool(put.flags & TOMBSTONE) and not put.context
    write = Write(w, table.sloppy, is_removal and not table.lww, disks_for(durability, w))
    needs_read = put.flags & TOUCH or (put.flags & READ_FIRST and put.context)
    return (write, Read(table.r)) if needs_read or (is_removal and not table.sloppy) else (write,)


def disks_for(durability: Durability, w: int) -> int:
    levels = {Durability.NONE: 0, Durability.ONE: 1, Durability.QUORUM: w // 2 + 1}
    return levels.get(durability, w)
