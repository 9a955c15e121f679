"""Builds the compiled version of kvorum with mypyc, for ``kvorum compile`` and for wheels.

``modules.py`` lists what is compiled. ``building.py`` copies the source to a temporary directory,
where it runs ``translation.py`` to compile the extension modules and ``check.py`` to test them.
``installing.py`` moves the result into the installed package, from which ``kvorum.base.libraries``
loads it.
"""
