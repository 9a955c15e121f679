"""Commands for benchmarks, simulations and the experiments of the Dynamo paper."""
