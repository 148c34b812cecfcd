"""The records and keys of private rooms. Start reading at ``room_records``."""
