"""
Read and send messages on behalf of local people, with access checks.

Start with ``person_view``, which lists the parts, and ``access``, which they all ask.
"""
