"""The CPU time of every feature through every interface, each relative to a reference.

``comparison`` is the command. It runs each module of ``groups`` in a ``worker`` process, which
imports the build that is measured. That build can be another release, so the worker and the groups
use only kvorum's documented interfaces, and no part of the harness that imports its internals.
"""
