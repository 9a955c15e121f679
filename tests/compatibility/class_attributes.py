"""Prints the public attributes that each public class of ``kvorum`` has without an instance.

``unittest.mock.create_autospec`` and ``Mock(spec=...)`` offer only these attributes. A program's
tests therefore break if one of them becomes an ordinary instance attribute, for example because
``__slots__`` was removed. ``test_names.py`` runs this file with the code of each release.
"""

import importlib
import inspect
import json
import sys

# The modules whose classes programs import.
MODULES = ("kvorum", "kvorum.client.async_client", "kvorum.client.sync_client")


def class_attributes() -> dict[str, list[str]]:
    """Return the names of the attributes of each class, by the class's import path."""
    found = {}
    for path in MODULES:
        module = importlib.import_module(path)
        own = [name for name, one in vars(module).items() if getattr(one, "__module__", "") == path]
        for name in getattr(module, "__all__", own):
            public = getattr(module, name)
            if inspect.isclass(public) and not name.startswith("_"):
                found[f"{path}.{name}"] = [one for one in dir(public) if not one.startswith("_")]
    return found


if __name__ == "__main__":
    json.dump(class_attributes(), sys.stdout)
