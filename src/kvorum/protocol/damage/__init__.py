"""The check and handover of a node that runs on damaged files (``protocol/members/refills.py``)."""
