"""Benchmarks for gossipchat. See README.md in this directory for how to run them."""
