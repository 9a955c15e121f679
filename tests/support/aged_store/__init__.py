"""The aged-store drill: maintenance on a real engine, with data that a new test cluster lacks.

The simulator's engine has no pages and no compactions, so it cannot show work whose cost depends on
them. In this drill, a real node has hundreds of tables of very different sizes (``contents.py``),
and the free space that a dropped table has left. Its disk is a tmpfs of the size that the manual
recommends. While clients keep writing (``clients.py``), the node scrubs its records, crashes,
is backed up, and gives half of its data to a node that joins (``drill.py``).

No request may fail, except while the drill restarts the node. Every read must return the last
acknowledged write, and in the end all tables must have exactly the expected records. Each key has
only one replica, because a quorum of other replicas would hide a refusal.
"""
