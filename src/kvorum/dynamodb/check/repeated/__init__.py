"""``pytest --kvorum-check``, which proves findings by repeating tests.

``checker.py`` takes over the running of each test. ``proof.py`` decides which trials the test needs
(see ``dynamodb/emulator/trial.py``), ``hidden_runs.py`` runs it without reporting, and
``page_keys.py`` finds out what the program did with the key of a page, or with unprocessed items.
From that, ``partial_results.py`` finds the faults that fail no test. ``summary.py`` collects the
findings of all tests, and ``report.py`` describes them. ``lenient_tables.py`` corrects the invalid
tables of tests, as ``table_mistakes.py`` says.

``kvorum dynamodb check`` shares ``partial_results.py``, ``table_mistakes.py`` and ``report.py``.
"""
