"""The exercises of all modules in this package, by name."""

from importlib import import_module
from pkgutil import iter_modules

from tests.support.api_model import dynamodb

for module in iter_modules(dynamodb.__path__):
    import_module(f"{dynamodb.__name__}.{module.name}")

# The order decides what a seed does, so it must not depend on the order of imports.
EXERCISES = dict(sorted(dynamodb.REGISTERED.items()))
