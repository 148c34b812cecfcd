"""Let any thread wake a reactor, even while that reactor is being closed."""

from typing import Any


class SharedWaker:
    """
    Close a reactor's waker once no thread refers to this object.

    A thread must not write to the waker's descriptor after it has been closed and
    reused. A lock would also prevent that, but it would deadlock if a signal handler
    waited for the member while the interrupted code held the lock.
    """

    def __init__(self, waker: Any) -> None:
        self._waker = waker

    def __del__(self) -> None:
        self._waker.connectionLost(None)

    def wake_up(self) -> None:
        """Interrupt the reactor's wait for I/O."""
        self._waker.wakeUp()
