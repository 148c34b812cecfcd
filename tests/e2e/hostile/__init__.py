"""A member that has the cluster key and runs modified software against real nodes."""
