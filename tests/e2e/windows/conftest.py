"""The fixture that provides a Windows host."""

from collections.abc import Iterator

import pytest

from testbed.lab.namespaces import NamespaceLab
from testbed.lab.wine import WindowsHost, windows_host, wine_unavailable_reason


@pytest.fixture
def windows(wired: NamespaceLab) -> Iterator[WindowsHost]:
    """Provide a Windows host named ``wendy`` in the ``wired`` lab."""
    if reason := wine_unavailable_reason():
        pytest.skip(reason)
    with windows_host(wired, "wendy") as host:
        yield host
