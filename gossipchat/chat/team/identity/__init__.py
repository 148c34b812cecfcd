"""
People: their permanent IDs, their names, and the devices that they use.

Start reading at ``people``.
"""
