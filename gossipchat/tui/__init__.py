"""
The terminal UI that ``gossipchat chat`` runs.

It is an ordinary client of the node's API, and it has two modes:

- The full-screen mode: ``display`` (urwid and the event loop), ``full_screen``
  (commands, key bindings and panels), ``conversations`` (the model) and ``render``.
- The plain mode, for pipes and screen readers: ``plain``.

Both modes build on ``commands``, ``drafts``, ``views`` and ``requests``, which do no
I/O of their own. ``main`` is the entry point.
"""
