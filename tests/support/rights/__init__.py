"""Every operation of every entrance, with the right that the manual requires for it.

``teams.py`` sets up the users and tables. Each of the other modules has the ``REGISTERED``
operations of an entrance, which it takes from the source, and their ``CASES``.
``tests/cluster/test_rights.py`` runs them.
"""
