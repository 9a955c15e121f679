"""Compares kvorum's sessions with Flask's own sessions and with Django's database engine.

    python -m tests.support.session_comparison flask --seeds 10000

A seed determines a site's settings and a sequence of *episodes* (``sequences.py``). In an episode,
one browser sends a few requests, which may overlap, and whose responses may be late or lost. The
sequence runs on two copies of one WSGI application (``flask_site.py``, ``django_site.py``), which
differ only in their session backend. kvorum's backend uses a simulated node.

After each episode, the status codes, the user and the session's fields must be equal, except for
the differences that the manual names (``verdict.py``). After a difference, and at the end, the
browser must be able to log in at the first attempt, to keep a field, and to log out.

The comparison needs its own process, because it configures Django and replaces the clock. CI
runs fixed seeds, and checks that they find a planted mistake.
"""
