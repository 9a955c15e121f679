"""Simulates two small accidents that overlap, and checks the cluster's automatic reactions.

The rule is that callers are never worse off after a reaction than without it. Each check is judged
by what a client has seen:

- ``lost``: A key keeps its acknowledged write or delete, unless accidents have touched as many of
  its replicas as acknowledged it. A record that a node has set aside for review is not lost.
- ``unavailable``: A key can be read and written while enough replicas are running and intact.
- ``worse``: A key that could be read just after the accidents can be read after the reactions too.
- ``status``: A table that status calls available serves all keys that no accident has touched.
- ``unhealed``: Once the accidents have ended, every damaged node refills itself.
- ``early deletion``: A node deletes its old files only when it has their records again, or has no
  room for both. It never deletes archived files.

Some seeds stress the repair of damaged files instead: they damage up to three disks, crash the
process between file operations, and stall refills for longer than every timeout.

``python -m tests.support.accidents --seeds 1000`` runs fresh seeds, and ``--seed N`` traces one.
"""
