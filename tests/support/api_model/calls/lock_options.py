"""The timeouts of a lock, its table, and the notice of its loss."""

import kvorum
from tests.support.api_model.calls.own_tables import expect, new_name, undisturbed_step
from tests.support.api_model.model.history import SECOND

TTL_SECONDS = 2
# The arguments of ``acquire``, and the seconds after which it gives up.
ATTEMPTS = (
    ({"blocking": False}, 0), ({"timeout": 0}, 0), ({"timeout": 1}, 1),
    ({"blocking_timeout": 1}, 1), ({}, 2),
)  # fmt: skip


@undisturbed_step(("atomic",))
def wait_for_held_lock(c):
    name, (arguments, seconds) = new_name(c), c.choose("attempt", ATTEMPTS)
    rival = c.program.other_client(c.client).lock(name, timeout_seconds=2)
    with c.client.lock(name) as holder:
        expect("locked() and owned()", (rival.locked(), rival.owned()), (True, False))
        began = c.now
        if arguments:
            expect(f"acquire({arguments})", rival.acquire(**arguments), False)
        else:
            with c.expecting(kvorum.LockTimeout, "acquire()"):
                rival.acquire()
        expect(f"the seconds of acquire({arguments})", (c.now - began) // SECOND, seconds)
        holder.check()
        expect("the holder's owned()", holder.owned(), True)
    expect("a released lock", (rival.locked(), rival.acquire(**arguments)), (False, True))
    rival.release()


@undisturbed_step(("atomic",))
def lose_lock_with_its_table(c):
    name, table, losses = new_name(c), new_name(c), []
    lock = c.client.lock(
        name, ttl_seconds=TTL_SECONDS, table=table, on_lost=lambda: losses.append(1)
    )
    lock.acquire()
    # A lock of the same name in another table is another lock.
    with c.client.lock(name, timeout_seconds=0):
        c.client.drop_table(table)
    c.program.sleep(TTL_SECONDS * SECOND + SECOND // 2)
    expect("on_lost and is_held", (losses, lock.is_held), ([1], False))
    for call in (lock.check, lock.release):
        with c.expecting(kvorum.LockLost, f"{call.__name__}() of a lost lock"):
            call()
