"""The benchmark of nodes whose files are far larger than their memory."""
