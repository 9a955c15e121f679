"""DynamoDB's API on kvorum, and the tools for programs that use it.

- ``operations/`` implements the API on atomic tables. It is deterministic, and runs inside a node.
- ``server/`` serves those operations over HTTP.
- ``emulator/`` adds what only ``kvorum dynamodb`` needs: resets, faults and strict mode.
- ``seeds/`` loads the tables that files define into the emulator.
- ``check/`` finds the bugs of a program by running its tests against the emulator.
- ``move/`` copies and compares live tables between any two endpoints.
- ``native_access.py`` calls the operations through kvorum's own client.

The commands are in ``kvorum.cli.dynamodb``, and the pytest fixtures in ``kvorum.testing``.
"""
