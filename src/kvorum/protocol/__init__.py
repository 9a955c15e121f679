"""The core protocol: Dynamo as a deterministic state machine. Start reading at ``node.py``."""
