"""Name the combination of Twisted's reactor interfaces that a node uses."""

from twisted.internet.interfaces import (
    IReactorCore,
    IReactorFDSet,
    IReactorProcess,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
)


class INodeReactor(
    IReactorCore,
    IReactorFDSet,
    IReactorProcess,
    IReactorTCP,
    IReactorThreads,
    IReactorTime,
    IReactorUNIX,
):
    """
    The type of a reactor in code that needs more than one of Twisted's interfaces.

    This exists only for type checking, because Python has no intersection types. No
    reactor declares it, and on Windows none provides ``IReactorUNIX``.
    """
