"""Tests of a Windows Python under Wine. `make test-windows` sets it up."""
