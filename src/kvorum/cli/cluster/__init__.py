"""Commands that create, inspect and change a cluster."""
