"""Tests for the IRC frontend."""
