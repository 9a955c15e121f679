"""The records that this node stores, and the state of its replica of each partition."""
