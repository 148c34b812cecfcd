"""What tests and benchmarks run nodes on. It is not part of the installed package."""
