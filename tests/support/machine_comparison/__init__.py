"""Checks that machines with several nodes give every guarantee that single nodes give.

A seed runs the same clients and the same outages of whole machines twice: with one node on each
machine, and with two to four. It has three machines, or six in three zones. During each outage, and
after the last, *probes* find out what callers get: writes, reads, listings, feeds, DynamoDB calls,
backups, restorable times, and the claims of status. They enter through any node, and through a node
of the machine that is in trouble.

Each probe is judged by the writes that its own run has seen acknowledged. Its outcome is right,
refused or wrong, and the machines must never have a worse one than the single nodes. The comparison
thus needs no list of the guarantees, and has no exemptions.

``python -m tests.support.machine_comparison --seed N`` prints all outcomes of a seed, and
``make sim ONLY=machine-comparison`` runs fresh seeds.
"""
