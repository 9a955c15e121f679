"""The one rule for when a call must succeed, which every simulated harness uses.

**A call must succeed, and promptly, if the nodes that it needs have been healthy for long enough.**
Otherwise it may fail, but only with a class of error that their troubles explain.

- ``needs.py`` says which nodes a call needs. It knows nothing of time or of the simulator.
- ``node_watch.py`` records the troubles of the nodes, as the network records those of its paths.
- ``health.py`` finds the nodes that were healthy throughout a period, and reached each other.
- ``calls.py`` describes the calls of the workloads.
- ``situation.py`` compares the needs of a call with the healthy nodes.
- ``causes.py`` lists what can explain each class of error, and ``diagnosis.py`` decides which of
  these causes applies. ``past.py`` remembers the earlier calls for that.
- ``checker.py`` reports the errors and waits that have no cause.
"""
