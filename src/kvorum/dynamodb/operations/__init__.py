"""A DynamoDB-compatible API, for applications and tools that were written for Amazon DynamoDB.

The package is deterministic, and reaches the outside world through ``runtime.py``. The HTTP port is
in ``kvorum.dynamodb.server``. ``routes.py`` maps names to operations, and ``api_call.py``
runs each operation. The operations are in ``items/``, ``tables/``, ``streams/`` and ``partiql/``.
They read and write atomic tables through ``store/``. ``schema/`` and ``expressions/`` contain pure
functions on the JSON of requests and items.

The node that receives a write validates its expressions. It then sends their text and placeholder
values to the item's Raft leader, which parses them again and applies them
(see ``leader_functions.py``).
"""
