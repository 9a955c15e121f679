"""``kvorum dynamodb run`` and ``kvorum dynamodb check``, which run a test command of any language.

``process.py`` starts the command, and makes Node.js load ``preload.cjs``. All of the command's
DynamoDB requests reach ``gateway.py``, which forwards them to the node of their test worker
(``worker_nodes.py``) over a connection of ``forwarding.py``. In Node.js, ``redirection.cjs``
ensures that, and ``missed_calls.py`` reports the exceptions.

A check runs the command only once, and cannot see its tests. It therefore cannot prove a finding
by repeating a test, as ``--kvorum-check`` does, and must not use a behavior that fails a correct
test. Instead, ``probes.py`` makes responses look partial and waits for the requests that ask for
the rest, and ``preload.cjs`` records which members of a response the program reads. ``calls.py``
describes each request, and ``script_functions.py`` the code around it. ``verdicts.py`` turns the
observations into findings, by the rules of ``check/partial_results.py``. If the command fails,
``changed_responses.py`` lists what the check has done to it.
"""
