"""The command-line interface, which is the only layer that chooses between the real and the
simulated runtime.
"""
