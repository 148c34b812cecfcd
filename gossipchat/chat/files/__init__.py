"""
Attachments: their encrypted format, and their transfer between members.

Start reading at ``format``, and then at ``machine``. ``gossipchat.chat.storage.files``
keeps the files on disk.
"""
