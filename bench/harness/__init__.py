"""Shared benchmark code: virtual networks, member processes, tables and charts."""
