"""Check the code against the listing of everything that 1.x has promised to keep."""

import re

import pytest
from msgspec.structs import fields

from gossipchat.api import schema
from gossipchat.apps.cli.group import Section
from gossipchat.base.stability import documented_fields, is_documented, stable_fields
from tools.generate.pages import REFERENCE
from tools.generate.requests_page import render_requests_page
from tools.generate.stable_api import Scope, commands_in, requests_in, results_in
from tools.generate.stable_names import COMMAND, current_promises, listed_promises
from tools.generate.stable_python import PROVISIONAL_NAMES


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
    for request in requests_in(Scope.STABLE):
        required = {field.name for field in fields(request) if field.required}
        assert required <= set(stable_fields(request)), request


def test_chat_promises_only_the_requests_that_bots_need() -> None:
    of_cluster = schema.StatusRequest.__module__
    requests = requests_in(Scope.STABLE)

    of_chat = {each.wire_name() for each in requests if each.__module__ != of_cluster}

    assert of_chat == {"reply", "say", "tail"}


def test_no_command_for_chat_or_teams_is_stable() -> None:
    without_chat = (Section.NODE, Section.CLUSTER, Section.HELP)
    commands = commands_in(Scope.STABLE)

    others = {each.path for each in commands if each.section not in without_chat}

    assert others == {"node", "status", "stop"}


def test_stability_page_names_every_provisional_name_of_the_library() -> None:
    page = (REFERENCE / "stability.md").read_text(encoding="utf-8")

    for name in PROVISIONAL_NAMES:
        assert f"`{name.removeprefix('gossipchat.')}`" in page


def test_reference_mentions_no_name_that_is_only_internal() -> None:
    """Someone who writes a bot from the page must not be sent elsewhere."""
    structs = [*requests_in(Scope.DOCUMENTED), *results_in(Scope.DOCUMENTED)]
    documented = {name for cls in structs for name in documented_fields(cls)}
    internal = {
        *(name for cls in structs for name in getattr(cls, "__struct_fields__", ())),
        *(
            name
            for name, request in schema.REQUESTS.items()
            if not is_documented(request)
        ),
    }
    # Short names are also common words and the values of enumerations.
    only_internal = {name for name in internal - documented if "_" in name}

    assert only_internal.isdisjoint(re.findall(r"`(\w+)`", render_requests_page()))
