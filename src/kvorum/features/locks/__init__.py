"""The node's side of locks: watches that wait for a key to change, and the line of waiters."""
