"""Obtain and renew a server's certificate through ACME (RFC 8555)."""
