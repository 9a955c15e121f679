"""Tables with one value for each key, changed by one writer after another."""
