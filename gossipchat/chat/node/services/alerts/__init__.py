"""
Bring alerts into the chat and out to phones, and warn when they cannot get through.

Start reading at ``webhooks`` for the way in, at ``push`` for the way out, and at
``absence_warnings`` for the warnings.
"""
