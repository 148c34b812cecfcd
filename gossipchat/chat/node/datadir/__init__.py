"""
Read and write the files that the daemon and teams add to a member's data directory.

Start reading at ``team_files``. ``chat.data_files`` declares the files.
"""
