"""What a node does while it runs on damaged files (``protocol/members/refills.py``)."""
