"""The plain values of chat, such as messages, conversations and rules."""
