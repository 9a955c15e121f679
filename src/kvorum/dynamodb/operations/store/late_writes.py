"""Gives a deadline to the writes whose retries a leader cannot recognize.

An attempt can wait in a paused node while its client retries elsewhere, and then writes a newer
value. The leader normally ignores that attempt, because it knows the put id from the retry. That
fails in three cases, in which the attempt carries a deadline (``wire/put_deadlines.py``) instead:

- The SDK does not identify its retries, so they have other put ids.
- A batch has returned the item as unprocessed, and the application has sent it in a new call.
- A retry of a transaction was canceled. The late attempt would start again under a new id.

The node that has received the call cannot enforce the deadline alone, because it can be paused just
after it has read its clock. Every node that receives the write therefore checks the deadline, and
the leader does so again before it appends the write.
"""

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.node_responses import MISSED_DEADLINE
from kvorum.dynamodb.operations.runtime import NO_CLIENT, Steps
from kvorum.wire.put_deadlines import code_at_most, time_to_start


def set_write_deadline(call: ApiCall, can_identify_retries: bool) -> None:
    """Give the call's next item writes a deadline. Raises ``Failure`` if the call is late already.

    If leaders cannot identify its retries, the call has one request timeout from its arrival, so
    that the deadline has passed when a client with at least that timeout retries. Any other call
    has that long from now, unless the node has stalled, so that a slow call still makes progress.
    """
    # Hooks come from the emulator, which applies writes after an injected delay on purpose.
    if call.client is NO_CLIENT or call.hooks is not None:
        return
    lifetime_us = time_to_start(call.node.config.request_timeout_ms * 1000)
    if call.api.stalls.may_have_delayed(call.arrived):
        if not can_identify_retries:
            raise Failure("InternalServerError", MISSED_DEADLINE)
    elif can_identify_retries:
        # The lifetime byte rounds down by up to a 17th, which could be all the time that is left.
        lifetime_us += call.age * 17 // 16
    call.write_lifetime = code_at_most(lifetime_us)


def outwait_writes_in_doubt(call: ApiCall, failures: list[Failure]) -> Steps[None]:
    """Delay the report of a failure until no attempt without a response can be applied any more.

    Only a server error leaves an attempt in doubt. After any other outcome, the Raft log has the
    put id, so that the leader ignores the attempt.
    """
    wait_us = call.in_doubt_until_age - call.age
    if call.in_doubt_until_age and wait_us > 0 and any(one.status >= 500 for one in failures):
        call.api.call_limit.forget(call)
        yield from call.pause(wait_us / 1_000_000)
