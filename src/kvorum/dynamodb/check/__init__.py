"""Finds a program's DynamoDB bugs by running its tests against the emulator.

``strict/`` labels the requests of a pytest suite for strict mode. ``repeated/`` proves findings by
repeating pytest's tests, and ``command/`` watches one run of a test command in any language. Both
share the modules of this folder: ``partial_results.py`` finds the faults that fail no test,
``table_mistakes.py`` corrects invalid tables, and ``report.py`` describes the findings.
"""
