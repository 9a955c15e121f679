"""Measures what crosses a link with limited bandwidth."""
