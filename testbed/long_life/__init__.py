"""
The long-life test: months of a service's use of the library, in minutes.

Three members with retention broadcast steadily, while two of them restart, one stays
down for longer than retention, and workers without chat come and go.

- ``program`` is what each of the three runs, and ``journal`` is what it records.
- ``run`` starts the programs and the workers, and takes measurements.
- ``checker`` finds the broadcasts that a reader missed without being told.
- ``plot`` draws the measurements.
"""
