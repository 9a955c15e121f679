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
- ``aged_tables.py`` starts a trigger on a table whose earlier changes are no longer stored.
- ``real.py`` runs the same programs on a real node, also through ``interfaces/``.

To add a call or a parameter, write a step for it. ``tests/simulation/api/test_parameters.py``
fails until you do.

A step lists its *cases*, which lie on the boundaries, such as an empty collection. A random program
draws one case, and a *tour* has them all. Tours run on one node, on three, during a network
partition, with each codec, as commands, and over HTTP. The tests also drop each optional parameter
on its way to the product, and fail unless the model then reports a wrong result.

The programs have one region, and no fault that may lose data. Half of the seeds have no fault, and
a quarter add steps that make callers wait; ``--waiting KIND`` adds one to every seed. ``dynamodb/``
has sessions with tables of their own, so that the model predicts each response exactly. ``--seed N
--shrink --trace`` shows a minimal failing program.
"""
