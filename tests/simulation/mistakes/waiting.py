"""Mistakes that give right results too late. The API model's time bounds must catch them."""

import msgspec

from kvorum.base.backoff import doubled_pause_us
from kvorum.client.locks.lease import Lease
from kvorum.client.locks.lease_puts import LeasePuts, record_in
from kvorum.client.locks.lock import Lock
from kvorum.client.runtime.call_deadline import CallDeadline
from kvorum.client.runtime.turns import Turn
from kvorum.features.locks.watch import KeyWatches
from kvorum.features.table_activity import TableActivity
from kvorum.model.lease_record import QUEUE_AFTER_US
from kvorum.protocol.peers.queries import PeerQueries
from tests.support.api_model import clients


def node_keeps_no_line(patch):
    on_query = KeyWatches.on_query

    def forget_the_waiter(self, client, query):
        on_query(self, client, msgspec.structs.replace(query, waiter=""))

    patch.setattr(KeyWatches, "on_query", forget_the_waiter)


def set_changes_poll_for_their_turn(patch):
    async def poll(self, turn: Turn, duration):
        pauses = 0
        while not turn.is_first:
            await self.sleep(doubled_pause_us(250, 50_000, pauses))
            pauses += 1

    patch.setattr(clients._AsyncRuntime, "wait_for", poll)


def takeover_keeps_dead_waiters(patch):
    """Every waiter joins the queue in the record, and only its turn removes it."""
    begin_from, wait = LeasePuts.begin_from, Lease._wait

    def keep_the_queue(self, found):
        begin_from(self, found)
        if found:
            self.record = self.record._replace(waiters=self._others_in(record_in(found)))

    def join_in_any_case(self, found, deadline):
        queue_in_us = deadline.began + QUEUE_AFTER_US - self._runtime.now()
        if queue_in_us > 0:
            deadline = CallDeadline(self._runtime, deadline.wait_left_us(queue_in_us))
        found = wait(self, found, deadline)
        self._is_first = True
        return found

    patch.setattr(LeasePuts, "begin_from", keep_the_queue)
    patch.setattr(Lease, "_wait", join_in_any_case)


def report_of_a_write_is_sent_once(patch):
    """Every report travels on the reporter's own connection, and a lost one is not repeated."""
    on_stamp_query = TableActivity._on_stamp_query

    def respond_on_own_connection(self, member, query):
        if (stamp := on_stamp_query(self, member, query)) is not None:
            self._core.env.send(member, stamp)

    patch.setattr(TableActivity, "_on_stamp_query", respond_on_own_connection)
    patch.setattr(PeerQueries, "on_member_reconnected", lambda self, member: None)


def lost_lock_keeps_its_turn(patch):
    new_lease = Lock._new_lease
    patch.setattr(Lock, "_end_lost_turn", lambda *arguments: None)
    patch.setattr(Lock, "_new_lease", lambda self, turn: new_lease(self, None))


def handover_wakes_all_waiters(patch):
    node_keeps_no_line(patch)
    patch.setattr(Lock, "_contend", lambda self, lease, deadline: lease.acquire_by(deadline))
