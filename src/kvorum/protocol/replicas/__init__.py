"""The records that this node keeps, partition by partition, and whether they may be served."""
