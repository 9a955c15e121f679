"""What programs talk to a cluster with: one session, which does no I/O, and two shells around it.

A put by the blocking client passes these modules, each of which calls the next:

- ``calls.py``, made of ``async_calls.py``: the method that a program calls;
- ``arguments.py``: what the program gives, checked and turned into bytes;
- ``requests.py``: the put, its frame, and the reading of its answer;
- ``blocking.py``: chooses a driver that belongs to this process and is free;
- ``driver.py``: threads take turns with the session;
- ``session.py``: what becomes of the put if things go wrong;
- ``routing.py``: the node that it is sent to;
- ``sockets.py``: what the system is asked for.

``connections.py`` has what comes before it, greetings and TLS, and finds connections that lead
nowhere. ``contact.py`` has what is known of each one.
"""
