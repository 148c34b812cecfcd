"""Tests for people, their handles and their keys."""
