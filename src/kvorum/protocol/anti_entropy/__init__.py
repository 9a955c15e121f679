"""Anti-entropy: owners find the records in which they differ, and exchange them."""
