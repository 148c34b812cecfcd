"""The team protocol: replicate the roster, admit devices and agree on cluster keys."""
