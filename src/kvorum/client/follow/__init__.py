"""The client's part of ``table.follow()``. ``features/follow/`` describes the protocol."""
