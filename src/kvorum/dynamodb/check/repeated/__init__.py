"""``pytest --kvorum-check``, which proves findings by repeating tests.

``checker.py`` takes over the running of each test. ``proof.py`` decides which trials the test needs
(see ``dynamodb/emulator/trial.py``), ``hidden_runs.py`` runs it without reporting, and
``page_keys.py`` finds out what the program did with the key of a page, or with unprocessed items.
``summary.py`` collects the findings of all tests, and ``lenient_tables.py`` corrects their invalid
tables.
"""
