"""Read and write the files in a node's data directory, other than the database."""
