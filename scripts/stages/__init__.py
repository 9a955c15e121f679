"""Run the stages of ``scripts/stage_list.py``, and report their verdicts, times and test counts.

Without arguments, this runs a selection from the quick stages (``scripts/quick_selection.py``).
Stages that are named run completely. A failing stage does not stop the others. The duration of each
test is stored in ``test-results/STAGE.xml``.

Every run records the verdict of each stage for the content of the working tree. ``--all`` and
``--speed`` are gates: they run only the stages that have no verdict yet, and are green only if all
of their stages have passed on this tree. ``verdicts.py`` has the rules.
"""
