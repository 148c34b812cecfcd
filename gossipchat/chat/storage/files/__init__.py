"""Attachments on disk, and their index. Start reading at ``file_storage``."""
