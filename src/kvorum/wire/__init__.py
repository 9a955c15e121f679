"""The wire format that nodes and clients use: frames, control messages and batches."""
