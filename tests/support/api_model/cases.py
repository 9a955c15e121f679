"""How a step chooses among its cases: at random, or each case in turn.

A step lists the values that matter, such as a bound that is reached and one that is exceeded, and
calls ``Caller.choose``. A random program draws one. A tour (``tours.py``) repeats the step until it
has had every case, so that no case depends on a lucky seed.
"""


class RandomCases:
    def __init__(self, random):
        self._random = random

    def choose(self, name, cases, usual):
        return cases[0] if self._random.random() < usual else self._random.choice(cases)

    branch = choose


class AllCases:
    """Returns the cases of each choice in order, and then starts over."""

    def __init__(self):
        # For each choice: the number of cases that were returned, and the number of its cases.
        self._progress = {}
        self._branches = ()

    def begin_step(self):
        self._branches = ()

    def choose(self, name, cases, usual):
        return cases[self._next(name, cases)]

    def branch(self, name, cases, usual):
        """Choose a case, and keep the step's further choices apart from those of other cases."""
        number = self._next(name, cases)
        self._branches += ((name, number),)
        return cases[number]

    def _next(self, name, cases):
        count, _ = self._progress.get((self._branches, name), (0, 0))
        self._progress[self._branches, name] = count + 1, len(cases)
        return count % len(cases)

    @property
    def is_complete(self):
        return all(count >= total for count, total in self._progress.values())
