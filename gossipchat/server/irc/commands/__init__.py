"""The commands of IRC clients. ``table`` lists them all."""
