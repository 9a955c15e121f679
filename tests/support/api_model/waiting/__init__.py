"""The part of the model that judges when results come, and the programs that make callers wait.

- ``stopwatch.py`` times the calls of every program against the bounds in ``model/bounds.py``.
- ``crowds.py``, ``locks.py`` and ``consumers.py`` have steps with many callers, stalls, deaths and
  cancellations. They need the simulator, so they are not among the steps in ``calls/``.
- ``plans.py`` adds such steps to some of the seeds.
"""
