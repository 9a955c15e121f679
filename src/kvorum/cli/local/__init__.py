"""Commands that run a whole cluster on this machine, for development and demonstrations."""
