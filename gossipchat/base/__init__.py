"""
The basic types, exceptions, limits and status, which every layer may use.

Only ``system`` touches the operating system. Start reading at ``types``.
"""
