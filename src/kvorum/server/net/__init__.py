"""The sockets of a node: listening, connecting, reading and writing."""
