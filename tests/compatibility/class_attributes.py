"""Prints the public attributes that each public class of ``kvorum`` has without an instance.

``unittest.mock.create_autospec`` and ``Mock(spec=...)`` offer only these attributes. A program's
tests therefore break if one of them becomes an ordinary instance attribute, for example because
``__slots__`` was removed. ``test_names.py`` runs this file with the code of a release.
"""

import inspect
import json
import sys

import kvorum


def class_attributes() -> dict[str, list[str]]:
    """Return the names of the attributes of each class, by the class's name."""
    return {
        name: [one for one in dir(public) if not one.startswith("_")]
        for name in kvorum.__all__
        if inspect.isclass(public := getattr(kvorum, name))
    }


if __name__ == "__main__":
    json.dump(class_attributes(), sys.stdout)
