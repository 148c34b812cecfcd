"""The JSON lines of docs/reference/api.md, which the socket and the page share."""
