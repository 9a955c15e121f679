"""Mutation testing: makes small mistakes in functions, and reports those that no test notices.

mutmut and cosmic-ray do not fit this code. mutmut skips properties and methods with ``@override``,
and counts a wall clock timeout as caught. cosmic-ray rewrites the source files, and starts the
whole test command for each mutant.

``scripts/mutation/targets.py`` lists the default code and its tests. Other files get the unit tests
of their package, and ``TESTS=...`` overrides both. A mutant exists only in the memory of a forked
process, so tests with real nodes cannot catch it. Constants outside functions are not mutated.
Long simulations run only with ``--long``. After adding tests, pass the output of the earlier run to
``python -m scripts.mutation --survivors``, which repeats only the mutants that were not noticed.

These are the verdicts:

- ``caught``: The named test failed, and passes without the mutant.
- ``hung``: A test took more than ten times its usual CPU time, plus three seconds. This counts as
  noticed.
- ``survived``, ``unreached``: All tests passed, or none gets into the situation that the mutant
  changes. Add a test, unless the mutant changes no behavior. Delete a condition only if you can
  explain why it is needless.
- ``undecided``: The process crashed or waited for five minutes, or the failed test depends on other
  tests. This does not count as noticed.
"""
