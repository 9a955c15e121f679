"""Run a job in only one instance of a service (see docs/data.md).

kvorum up
python examples/leader_election.py
"""

import contextlib

import kvorum


def is_leader(lock):
    try:
        return lock.is_held or lock.acquire(blocking=False)
    except (kvorum.NoNodeReachable, kvorum.QuorumNotMet, kvorum.Overloaded, kvorum.OutcomeUnknown):
        return False  # The cluster is unavailable.


if __name__ == "__main__":
    with kvorum.connect() as client:
        lock = client.lock("leader", ttl_seconds=10)
        for _ in range(2):  # A service would loop forever, with a pause of about a second.
            if is_leader(lock):
                print("leading")  # Do one round of work, and send lock.token with its writes.
        # Release the lock at shutdown, so that the next leader need not wait for the time to live.
        with contextlib.suppress(kvorum.LockLost):  # This instance may have lost it meanwhile.
            lock.release()
