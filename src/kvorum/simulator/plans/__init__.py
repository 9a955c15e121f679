"""Plans describe one simulation. They are generated from a seed, stored and shrunk."""
