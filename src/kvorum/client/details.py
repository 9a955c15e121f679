"""An alias of ``client/inspection_results.py``, for programs and pickles that name this module."""

from kvorum.client.inspection_results import AsideCopy, LocalCopy, TableDescription

__all__ = ["AsideCopy", "LocalCopy", "TableDescription"]
