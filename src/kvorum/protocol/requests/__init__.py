"""The request path: coordination of gets and puts, and the replicas' side of them."""
