"""Check the code against the listing of everything that 1.x has promised to keep."""

import re

import pytest
from msgspec.structs import fields

from gossipchat.api import schema
from gossipchat.base.stability import is_stable, stable_fields
from tools.generate.requests_page import render_requests_page
from tools.generate.stable_api import stable_requests, stable_results
from tools.generate.stable_names import COMMAND, current_promises, listed_promises


@pytest.fixture(scope="module")
def promised() -> set[str]:
    return {line for lines in current_promises().values() for line in lines}


def test_nothing_in_the_listing_has_been_removed_or_changed(promised: set[str]) -> None:
    broken = "\n".join(sorted(listed_promises() - promised))

    assert not broken, (
        f"The code no longer keeps these promises:\n{broken}\nRestore them. If they"
        f" have never been released, run `{COMMAND} ARGS=--replace`."
    )


def test_every_promise_is_in_the_listing(promised: set[str]) -> None:
    new = "\n".join(sorted(promised - listed_promises()))

    assert not new, f"If 1.x is to keep these forever, run `{COMMAND}`:\n{new}"


def test_stable_request_requires_only_stable_fields() -> None:
    for request in stable_requests():
        required = {field.name for field in fields(request) if field.required}
        assert required <= set(stable_fields(request)), request


def test_reference_mentions_no_name_that_is_only_internal() -> None:
    """Someone who writes a bot from the page must not be sent elsewhere."""
    structs = [*stable_requests(), *stable_results()]
    stable = {name for cls in structs for name in stable_fields(cls)}
    internal = {
        *(name for cls in structs for name in getattr(cls, "__struct_fields__", ())),
        *(name for name, request in schema.REQUESTS.items() if not is_stable(request)),
    }
    # Short names are also common words and the values of enumerations.
    only_internal = {name for name in internal - stable if "_" in name}

    assert only_internal.isdisjoint(re.findall(r"`(\w+)`", render_requests_page()))
