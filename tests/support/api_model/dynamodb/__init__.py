"""Sessions that pass every parameter of the DynamoDB API, and predict each response exactly.

The steps of ``calls/dynamodb.py`` share their items with concurrent steps, so they judge histories
of a few simple requests. A session instead has tables of its own, on which it runs *exercises*: a
few requests of one operation, with random parameters.

- ``session.py`` creates the tables, sends requests and compares responses.
- ``choices.py`` draws items, conditions and updates, and ``syntax.py`` writes them as expressions,
  as legacy parameters or in PartiQL.
- The other modules have the exercises, which ``all_exercises.py`` collects.

``tests/simulation/api/test_dynamodb_parameters.py`` fails for a parameter that no exercise passes,
or that a node could ignore without the model noticing.
"""

REGISTERED = {}


def exercise(rounds):
    """Register a function of a ``Session``. It needs ``rounds`` runs to deal all its options."""

    def register(function):
        assert function.__name__ not in REGISTERED
        function.rounds = rounds
        REGISTERED[function.__name__] = function
        return function

    return register
