"""End-to-end tests of chat features, using real node processes."""
