"""Accept links only from a team's devices, and fetch the cluster key before a join."""
