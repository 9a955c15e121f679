"""The protocol spoken on client and peer connections, independent of the transport."""
