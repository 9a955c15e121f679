"""Commands that run one node or work on its data directory."""
