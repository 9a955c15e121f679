"""The nodes' part of ``table.follow()``, which delivers the latest state of every changed key.

There is no log of changes. A consumer stores a *receipt* beside each record, with a digest of the
state that it last received (``model/consumers.py``). A key awaits delivery while its record and its
receipt differ. A missing receipt stands for a key without a value, so deletes are found even after
their tombstones have been reaped, and nothing accumulates for a consumer that is away.

1. On every owner, a key whose record and receipt differ is noted in memory, or a scan of its
   partition is due. Writing or removing either of them notes the key, and so does an expiry. If
   there are too many notes, a scan becomes due (``backlog.py``).
2. After a start, and for a new consumer, a scan of every partition is due.
3. A worker asks any node for candidates, which asks one owner of each partition (``survey.py``).
   The worker reads their records and receipts, and writes the keys that differ into its lease with
   a conditional put. It then delivers them, and writes receipts for the states that it delivered
   (``client/follow/async_worker.py``).
4. A worker that finds keys in the lease delivers their current state, whatever their receipts say.
5. Nodes refuse a receipt a minute after its worker last held the lease, and the receipt of a delete
   is kept for longer than that. A delayed receipt therefore cannot outlive its replacement.

Once the owners agree, rules 3 to 5 make the consumer's copy equal to the receipts, and rules 1 and
2 make the receipts equal to the records.

Receipts are ordinary records, so hints, anti-entropy, partition moves and other regions carry them.
A dropped table takes its consumers with it. A restore brings back only the names of consumers,
which must then start from the beginning. A wrong clock shifts the time at which an expiry is
reported, and rule 5 relies on ``max_clock_skew_ms``.

The receipts and the lease are the only record of what a consumer has. If lost disks or a lost
region destroy the record of a delivery, and the key has the state from before that delivery,
nothing differs and the consumer's copy of the key would stay wrong. Workers therefore raise
``ChangesLost`` after such a loss (``receipt_losses.py``), or if their lease has gone back in time.
"""
