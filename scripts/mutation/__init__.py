"""Mutation testing: makes small mistakes in functions, and reports those that no test notices.

mutmut and cosmic-ray do not fit this code. mutmut skips properties and methods with ``@override``,
and counts a wall clock timeout as caught. cosmic-ray rewrites the source files, and starts the
whole test command for each mutant.
"""
