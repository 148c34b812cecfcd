"""Turn a command line and a configuration file into a node's settings."""
