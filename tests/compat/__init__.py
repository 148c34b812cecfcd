"""Tests that this version works with the data and the nodes of other releases."""
