"""Manage the members and keys of private rooms."""
