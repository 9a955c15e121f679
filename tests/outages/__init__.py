"""The stored table of outages: what each public call does in each ordinary outage.

- ``situations.py`` lists the clusters and their faults, which are the columns of the table.
- ``calls.py`` and ``dynamodb_calls.py`` list the calls, which are its rows, with what each needs.
- ``saving_calls.py`` adds the rows for exports and backups.
- ``read_back.py`` is one more row, which checks the data after the fault has healed.
- ``rule.py`` says what a call must do in a situation. It uses no code of the product.
- ``cluster.py`` builds a simulated cluster, and ``measure.py`` makes each call in its own copy.
- ``stored_file.py`` reads and writes ``stored.txt``.

These modules must also run with the source of the last release, so that releases can be compared.
See "What works in an outage" in ``docs/internals/testing.md``.

``make outages ROWS='two dead: atomic'`` measures only the cells whose name, ``SITUATION: CALL``,
matches. To measure that release, run ``PYTHONPATH=ITS_SOURCE python -m tests.outages``.

The asyncio client, the REST API and most commands have no rows, because they send the same
requests.
"""
