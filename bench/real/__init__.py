"""The ``--real`` mode of the benchmarks that can run simulated or on real processes."""
