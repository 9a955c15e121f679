"""A DynamoDB-compatible API, for applications and tools that were written for Amazon DynamoDB.

The package is deterministic, and reaches the outside world through ``runtime.py``. The HTTP port is
in ``kvorum.dynamodb.server``. ``routes.py`` maps names to operations, and ``api_call.py``
runs each operation. The operations are in ``items/``, ``tables/``, ``streams/`` and ``partiql/``.
They read and write atomic tables through ``store/``. ``schema/`` and ``expressions/`` contain pure
functions on the JSON of requests and items.

The node that receives a write validates its expressions. It then sends their text and placeholder
values to the item's Raft leader, which parses them again and applies them
(see ``leader_functions.py``).

Each table and each index is an atomic table, called a *storage table*. Another one, the *catalog*,
holds the tables' descriptions, the outcomes of transactions and the order of streams.

To add an operation, for which ``tables/tags.py`` has examples:

1. Declare its request in ``schema/request_types.py``, from which the validation follows.
2. Write a generator. Get the table from ``call.api.catalog``, which checks the caller's rights;
   **otherwise the operation is open to every user,** unless it calls ``call.check``. Write through
   ``store/writes.py``, pass what you read through ``resolve_locks``, and give work on large items
   to ``call.compute``. A disconnect stops the generator, unless it calls
   ``call.outlive_connection``.
3. Register it in ``routes.py``, and remove it from ``tables/unsupported.py`` and
   ``tables/alternatives.py``.
4. Add it to the API model, to ``tests/support/rights/dynamodb_api.py`` and to the manual.
"""
