"""What tests and benchmarks run nodes on. README.md says which harness to use."""
