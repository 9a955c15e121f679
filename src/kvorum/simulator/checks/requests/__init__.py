"""Checkers for the outcomes of gets and puts, their order, and who may send them."""
