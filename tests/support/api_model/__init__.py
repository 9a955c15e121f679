"""An executable model of the public API, and random programs that compare kvorum with it.

``python -m tests.support.api_model --seeds 100`` runs them against the simulator's cluster.

- ``model/`` says which results the manual allows. It knows only the calls, their results, and the
  times at which faults were injected.
- ``calls/`` has the steps of the programs. A step makes public calls and reports them to the model.
- ``plans.py`` draws the program and the faults of a seed, and ``program.py`` performs its steps.
- ``tours.py`` plans runs of each step in all its ``cases.py``, and ``parameters.py`` watches what
  they pass.
- ``simulated.py`` provides the simulated cluster, with ``threads.py`` and ``clients.py``.
- ``waiting/`` judges how long calls take, and has the steps with crowds, stalls and deaths.
- ``real.py`` runs the same programs on a real node, also through ``interfaces/``.

To add a call or a parameter, write a step for it. ``tests/simulation/api/test_parameters.py``
fails until you do.
"""
