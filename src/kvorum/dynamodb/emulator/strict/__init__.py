"""Strict mode, in which the node behaves as badly as AWS is allowed to.

``mode.py`` passes each call through the other modules, which have one behavior each. Every behavior
follows three rules:

- AWS's documentation allows it.
- It occurs at the first opportunity, and does not depend on chance.
- It ends as soon as a program reacts correctly, for example by repeating a read, so that correct
  programs hardly wait.
"""
