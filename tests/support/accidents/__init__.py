"""Simulates two small accidents that overlap, and checks the cluster's automatic reactions.

The rule is that callers are never worse off after a reaction than without it. Each check is judged
by what a client has seen:

- ``lost``: A key keeps its acknowledged write or delete, unless accidents have touched as many of
  its replicas as acknowledged it. A record that a node has set aside for review is not lost, and
  neither is one in the files that a node keeps and reports because a source of its refill failed.
- ``unavailable``: A key can be read and written while enough replicas are running and intact.
- ``worse``: A key that could be read just after the accidents can be read after the reactions too.
- ``status``: A table that status calls available serves all keys that no accident has touched.
- ``unhealed``: Once the accidents have ended, every damaged node refills itself.
- ``early deletion``: A node deletes its old files only when it has their records again, or has no
  room for both while two other nodes have them. It never deletes archived files.

Three seeds in ten stress the repair of damaged files instead: they damage up to three disks, crash
the process between file operations, and stall refills for longer than every timeout.

These are the reactions, and what each waits for so that it does no harm:

- Refill of a damaged node: All other owners have compared their records with it, and synced them.
- Deletion of the old files: An owner that vouched for each partition has lost nothing since.
- Replacement of files that cannot be opened: Each partition has another complete replica. The files
  are kept unless all owners had caught up.
- Copying a corrupt row again: Nothing, because it discards no intact row.
- Handover of leadership by a hung disk: A majority of the other owners has just finished a sync.
- Leaving a Raft log to others for lack of space: The other owners have a majority.
- Replacement of a dead node: The new owners have the data. At most one old owner is left behind.
- Pause of a move for space: Nothing, because the old owners keep serving.
- Discarding stored changes: The limit is reached, which another program's files do not lower.
- Clock correction: A majority of the region's clocks agrees.

Evicting hints and connections, and forgetting dead nodes, are reactions too. The ordinary seeds and
``--forgetting`` cover them, apart from connections.

``python -m tests.support.accidents --seeds 1000`` runs fresh seeds, and ``--seed N`` traces one.
"""
