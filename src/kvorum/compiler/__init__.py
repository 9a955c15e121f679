"""Builds the compiled version of kvorum with mypyc, for ``kvorum compile`` and for wheels.

``modules`` lists what is compiled. ``building`` copies the source to a temporary directory, and
runs ``translation`` and ``check`` there as separate processes. ``installing`` moves the result into
a package, where ``kvorum.libraries`` finds it.
"""
