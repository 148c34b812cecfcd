"""
Read and write the files in a node's data directory, other than the database.

Start reading at ``state_files``. ``base.system.data_files`` declares the files.
"""
