"""Tests for handing keys over."""
