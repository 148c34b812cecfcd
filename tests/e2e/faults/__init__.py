"""End-to-end tests of crashes, partitions, clock skew and attacks."""
