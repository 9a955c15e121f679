"""Checks what default settings promise, judging only calls, their results and the injected faults.

Clients call tables that set nothing but their type, on 1 to 9 nodes, while faults begin and end.
No flag or warning excuses a result. A write is *firm* if two of its key's owners acknowledged it.

- ``stale``: A read returns no value that a write which it must see has replaced or removed.
- ``lost``: A read returns each write that it must see, or one that can have replaced that write.
- ``lifetime``: A value expires as its last write or ``touch`` said. Other calls keep the lifetime.
- ``lost update``: Two updates of a last-write-wins key never both replace the same value.
- ``lost field``: An update keeps the fields that its model lacks.
- ``repeated``: A loop handles each record once, although it moves the records ahead of itself.
- ``unavailable``: A call succeeds if the nodes that it needs are reachable.
- ``needless fallback``: A write has two owners' acks if its client can reach two connected owners.

``values.py`` says which writes a read must see, and ``availability.py`` which nodes a call needs.
Neither imports anything from kvorum. After the faults, a read in each region must see all writes.

``python -m tests.support.consistency --seeds 1000`` runs fresh seeds, and ``--seed N`` shows one.
"""
