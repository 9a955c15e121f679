"""What programs talk to a cluster with: one session, which does no I/O, and two shells around it.

A put by the blocking client passes these modules, each of which calls the next:

- ``client/api/sync_table_methods.py``, made of ``client/api/async_table_methods.py``: the method that a program calls;
- ``arguments.py``: what the program gives, checked and turned into bytes;
- ``client/ops/requests.py``: the put, its frame, and the reading of its answer;
- ``sync_client.py``: chooses a driver that belongs to this process and is free;
- ``client/net/driver.py``: threads take turns with the session;
- ``client/core/session.py``: what becomes of the put if things go wrong;
- ``client/core/routing.py``: the node that it is sent to;
- ``client/net/sockets.py``: what the system is asked for.

``client/core/connection_pool.py`` has what comes before it, greetings and TLS, and finds connections that lead
nowhere. ``client/core/node_connection.py`` has what is known of each one.
"""
