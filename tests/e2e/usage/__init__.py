"""End-to-end tests of the CLI, node options, frontends and library examples."""
