"""
Store, process and serve the files that are attached to messages.

Start reading at ``file_service``.
"""
