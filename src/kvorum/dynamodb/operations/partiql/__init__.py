"""PartiQL statements, which are translated to the operations on items."""
