"""Turn a node's command line and configuration files into its ``settings``."""
