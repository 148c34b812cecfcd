"""
The web UI, which shows the chat and the live state of the cluster in a browser.

Start reading at ``site``. The browser's code is in ``static``, and it uses the API
through ``websocket``. The same server receives ``webhooks`` and serves ``attachments``.
"""
