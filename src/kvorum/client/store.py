"""An alias of ``client/results.py``, for programs and pickles that name this module."""

from kvorum.client.results import Ack, Found, Sibling, Stored

__all__ = ["Ack", "Found", "Sibling", "Stored"]
