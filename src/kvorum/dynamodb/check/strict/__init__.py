"""The side of strict mode that runs in the process of a pytest suite.

``request_labels.py`` adds headers to each request of botocore, which tell the node who made the
call and which behaviors do not apply to it. It gets the call's stack from ``call_stacks.py``, the
responsible line from ``call_sites.py``, and the behaviors that a team has accepted there from
``accepted_findings.py``. ``findings.py`` sums up the explanations of the failed tests.
"""
