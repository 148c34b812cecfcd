"""
The code that carries out each request.

A handler takes the ``Caller`` and a validated request. It returns the result, an
awaitable of the result, or an ``ItemStream``. Its decorator registers it for the type
of its ``request`` parameter. Handlers reach messages and rooms only through
``caller.view``, which checks what the caller's person may see.
"""
