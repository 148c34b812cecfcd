"""Unit tests for the team state machine."""
