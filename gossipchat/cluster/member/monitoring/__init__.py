"""Report on a running node: its status, its metrics and its log."""
