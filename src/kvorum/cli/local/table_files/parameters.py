"""The values that the user gives for the parameters and variables of templates."""

from collections.abc import Mapping


class Parameters:
    """Remembers which names the templates know, so that a misspelled one can be reported."""

    def __init__(self, given: Mapping[str, str]) -> None:
        self._given = given
        self.known: set[str] = set()  # The names that a template has declared or looked up.

    def get(self, name: str, default: object = None) -> object:
        self.known.add(name)
        return self._given.get(name, default)

    def warnings(self) -> list[str]:
        """Return a warning for each given name that no template knows."""
        names = ", ".join(sorted(self.known))
        valid = f"The valid names are {names}" if names else "The loaded files have no parameters"
        return [
            f"ignoring the parameter {name}, because no template declares it and no table depends "
            f"on it. {valid}"
            for name in self._given
            if name not in self.known
        ]
