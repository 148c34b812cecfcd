"""
The definition of every API request and result, in one module per topic.

A request is a struct whose tag is its name on the wire, whose base class gives its
result, and whose ``access`` says who may send it. If it is marked as stable, its
docstrings are its entry in docs/reference/requests.md. ``gossipchat.api.schema`` offers
all of them in one namespace.

Clients import these modules, so they must not import Twisted.
"""
