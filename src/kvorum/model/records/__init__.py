"""Records and their versions, and the rules for merging them."""
