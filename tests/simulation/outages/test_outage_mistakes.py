"""The table of outages notices faults that cost availability or data, by its rule and its file."""

import inspect
import re
import textwrap

import pytest

from kvorum.client.core.session import ClientSession
from kvorum.client.follow.worker import Worker
from kvorum.client.locks.lease import Lease
from kvorum.client.ops.multi_request import Update
from kvorum.client.ops.requests import Request
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.protocol.requests.forward import Forwarder
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.protocol.requests.replica_set import ReplicaSet
from tests.outages.__main__ import main
from tests.outages.read_back import NAME as READ_BACK

pytestmark = [pytest.mark.pure, pytest.mark.long]

# The cells that show the mistake, the class and its method, and the right and the wrong code.
MISTAKES = {
    "a write with w=1 needs a read quorum": (
        "3 nodes, two dead: set-w1 discard",
        (QuorumRead, "_on_shortage", "if not may_lower:", "if True:"),
    ),
    "update computes from a partial read": (
        f"6 nodes, cut off with a fallback: {READ_BACK}",
        (Update, "__init__", "Put[V] = get", "Put[V] = get.before_write(options.w)"),
    ),
    "a cut-off node takes the majority's writes": (
        f"3 nodes, one cut off only.*: {READ_BACK}",
        (Request, "demands_full_read", "not self.allows_partial_read", "False"),
    ),
    "a partial read decides that a map has expired": (
        f"3 nodes, own node cut off: {READ_BACK}",
        (PutCoordinator, "_check_partial_read", "if changes_elements and", "if False and"),
    ),
    "touch decides from a partial read": (
        "6 nodes, two owners dead: siblings touch",
        (PutCoordinator, "_read", "if put.is_touch:", "if False:"),
    ),
    "a read needs both of two machines": (
        "2 machines, first dead: siblings get",
        (ReplicaSet, "_one_machine_suffices", "self.has_two_machines", "False"),
    ),
    "a consumer does not retry its start": (
        "3 nodes, two dead briefly: follow, new",
        (Worker, "open_despite_outages", "except TRANSIENT_ERRORS", "except ()"),
    ),
    "an existing consumer crashes without the voters": (
        "3 nodes, two dead briefly: follow",
        (Worker, "open_despite_outages", "except TRANSIENT_ERRORS", "except ()"),
        (Worker, "_look_up", "if self._needs_voters:", "if True:"),
    ),
    "deletes are held back while a replica catches up": (
        "3 nodes.*one restarted: follow a delete",
        (QuorumRead, "response_flags", "self._may_miss_writes", "not self.is_quorum(self.counted)"),
        (Worker, "_read", "not found.known", "not found"),
    ),
    "late refusals never end a read": (
        "2 regions.*secondary: get, missing table",
        (ClientSession, "_ends_read", "now >= failures.give_up_at", "False"),
    ),
    "a lock reports its last, short attempt": (
        "[23] nodes, (two dead|voter dead|own node cut off): lock",
        (Lease, "_acquire_with_retries", "raise refusal from None", "raise"),
    ),
    "an owner forgets which other owner reaches the leader": (
        "3 nodes, one link broken: (GetItem|PutItem|Scan)",
        (AtomicRequests, "on_leader_known_to", "self._relays[log.partition] = member", "pass"),
    ),
    "a node waits for owners that have long been down": (
        "3 machines, own machine cut off: atomic set",
        (Forwarder, "_sweep_target", "self._is_long_down(target)", "False"),
        (Forwarder, "without_absent", "link is not None and", "False and"),
    ),
}


def plant(monkeypatch, owner, name, right, wrong):
    method = getattr(owner, name)
    source = textwrap.dedent(inspect.getsource(method))
    assert source.count(right) == 1
    defined = {}
    source = "from __future__ import annotations\n" + source.replace(right, wrong)
    exec(source, method.__globals__, defined)
    monkeypatch.setattr(owner, name, defined[name])


@pytest.mark.parametrize("mistake", MISTAKES)
def test_table_of_outages_catches_mistake(mistake, monkeypatch, capsys):
    cells, *edits = MISTAKES[mistake]
    arguments = ["--rows", f"^{cells}$"]
    assert main(arguments) == 0
    for edit in edits:
        plant(monkeypatch, *edit)
    assert main(arguments) == 1
    assert re.search("[1-9] have changed, and [1-9] break", capsys.readouterr().out)


def test_set_that_does_not_wait_for_its_read_fails_on_a_node_that_was_just_cut_off(
    monkeypatch, capsys
):
    """This is why a ``set`` needs two round trips even if the replicas agree."""
    arguments = ["--rows", "^3 nodes.*just.*peers.*: siblings set$"]
    assert main(arguments) == 0
    skip_read = (
        "self.on_read(self._with_local_record(b'')) "
        "if self.replicas.prompt_owners() == self.replicas.n else requests.begin_get(read)"
    )
    plant(monkeypatch, PutCoordinator, "_read", "requests.begin_get(read)", skip_read)
    assert main(arguments) == 1
    assert "OutcomeUnknown" in capsys.readouterr().out
