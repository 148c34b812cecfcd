"""Export a timeline, for the command line and the web UI alike."""
