"""The guarantees of the manual, as code. Nothing in this package imports kvorum.

The model is told about each call when it begins and when it ends. It raises ``Mismatch`` if no
behavior that the manual allows can explain a result. Values are integers, and times are
microseconds.
"""
