"""The steps of all modules in this package, by name."""

from importlib import import_module
from pkgutil import iter_modules

from tests.support.api_model import calls

for module in iter_modules(calls.__path__):
    import_module(f"{calls.__name__}.{module.name}")

# The order decides what a seed does, so it must not depend on the order of imports.
STEPS = dict(sorted(calls.REGISTERED.items()))
