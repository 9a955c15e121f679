"""Optional features. The core protocol does not import them and runs without them."""
