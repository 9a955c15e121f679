"""The soak test, which runs all features together on real nodes for a long time, with faults.

Clients use every kind of table and all three APIs, beside two triggers and a continuous backup to a
local S3 server. Nodes are killed, frozen, added and removed, and get damaged files and wrong
clocks, one fault at a time. The run fails if:

- a read or a trigger's delivery contradicts the responses that clients received, or a client gets
  an error that no fault explains;
- a workload, a trigger or the backup stops making progress;
- a final restore into a new cluster differs from the original;
- memory, open files, disk space or CPU time per request grows from the second third of the run to
  the last, beyond the stored changes and the tolerances in ``tests/support/soak/resources.py``. The
  services and one node are measured, and are never killed, because that would hide a leak.

Violations are printed at once. A folder in ``test-results`` gets the chart ``resources.svg``, and
after a failure keeps the logs, the data and all calls (``history.jsonl``). ``MINUTES=N`` sets the
duration. Growth is judged only in runs of at least 30 minutes. ``make test-all`` runs the test for
one minute, and ``make test-speed`` for an hour. The nodes get small buffers and caches, which fill
during the first third of a run.
"""
