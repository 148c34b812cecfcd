"""The state, events and encodings that all parts of the chat state machine share."""
