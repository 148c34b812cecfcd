"""
Fixtures that run real node processes, and a hook that shows their logs on failure.
"""

import sys
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

import pytest

from testbed.lab import Lab
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.nat import NatLab, nat_unavailable_reason
from testbed.network.namespaces import namespaces_unavailable_reason

LabT = TypeVar("LabT", bound=Lab)


@pytest.fixture
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """Provide a ``Lab`` of test processes, then stop them and check their logs."""
    lab = new_lab(Lab, request)
    yield lab
    assert_clean(lab)


@pytest.fixture(scope="module")
def shared(request: pytest.FixtureRequest) -> Iterator[Lab]:
    """
    Provide one lab for a module whose tests do not interfere with each other.

    Mark the module with ``xdist_group``, or every xdist worker starts a lab of its own.
    """
    lab = Lab(lambda description, value: None)
    lab.forks_nodes = may_fork_nodes(request)
    yield lab
    assert_clean(lab)


@pytest.fixture
def wired(request: pytest.FixtureRequest) -> Iterator[NamespaceLab]:
    """Provide a lab with one network namespace per node, for testing partitions."""
    if reason := namespaces_unavailable_reason():
        pytest.skip(reason)
    lab = new_lab(NamespaceLab, request)
    yield lab
    assert_clean(lab)


@pytest.fixture
def internet(request: pytest.FixtureRequest) -> Iterator[NatLab]:
    """Provide a lab with public hosts and home routers, for testing NAT."""
    if reason := nat_unavailable_reason():
        pytest.skip(reason)
    lab = new_lab(NatLab, request)
    yield lab
    assert_clean(lab)


def new_lab(lab_type: type[LabT], request: pytest.FixtureRequest) -> LabT:
    """Create a lab for one test."""
    lab = lab_type(noter(request))
    lab.forks_nodes = may_fork_nodes(request)
    return lab


def may_fork_nodes(request: pytest.FixtureRequest) -> bool:
    """Return False for the tests whose nodes must start exactly as a user's do."""
    return sys.platform == "linux" and not request.node.get_closest_marker("cold_start")


def assert_clean(lab: Lab) -> None:
    """Close the lab and assert that no process logged an unhandled exception."""
    tracebacks = lab.tracebacks()
    lab.close()
    assert not tracebacks, "\n".join(tracebacks)


def noter(request: pytest.FixtureRequest) -> Callable[[str, float], None]:
    """Return a callback that records a measurement for the end-of-run summary."""

    def record(description: str, value: float) -> None:
        request.node.user_properties.append(("figure", f"{description}: {value:.1f}"))

    return record


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Attach the lab's logs to the report of a failed test."""
    outcome: Any = yield
    report = outcome.get_result()
    if report.when == "call" and report.failed:
        for fixture in getattr(item, "funcargs", {}).values():
            if isinstance(fixture, Lab):
                report.sections.append(("logs", fixture.logs()))
