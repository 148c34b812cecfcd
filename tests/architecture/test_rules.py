"""Check that the code follows the import rules, and that the rules catch violations."""

import re
import subprocess
import sys
from collections.abc import Callable, Iterable

import pytest

from tests.architecture.rules import (
    Source,
    duplicate_class_names,
    io_violations,
    library_imports,
    reactor_violations,
    read_sources,
    references_by_string,
)

# Each worker would parse the whole package again.
pytestmark = pytest.mark.xdist_group("source rules")

PACKAGE = read_sources("gossipchat")
SIMULATOR = read_sources("testbed/simulator")


def violations(rule: Callable[[Source], Iterable[str]], *sources: Source) -> list[str]:
    return [message for source in sources for message in rule(source)]


def module(path: str, text: str) -> Source:
    return Source(path=f"gossipchat/{path}", text=text)


@pytest.mark.full
def test_modules_do_not_bypass_the_layers_through_the_top_of_the_package() -> None:
    assert violations(library_imports, *PACKAGE) == []
    bypass = module("cluster/wire/frames.py", "from gossipchat import Cluster")
    assert len(violations(library_imports, bypass)) == 1


@pytest.mark.full
def test_cluster_names_no_higher_package_even_in_a_string() -> None:
    assert violations(references_by_string, *PACKAGE) == []
    by_name = module("cluster/member/running.py", "import_module('gossipchat.chat')")
    by_path = module("base/types.py", "ROOT / 'server/web/static/icon.svg'")
    assert len(violations(references_by_string, by_name, by_path)) == 2


@pytest.mark.full
def test_protocol_core_and_simulator_do_no_io() -> None:
    """
    A simulation is reproducible only if it uses no real clock, file or randomness.
    """
    assert violations(io_violations, *PACKAGE, *SIMULATOR) == []


@pytest.mark.full
def test_layers_below_the_node_do_not_use_the_global_reactor() -> None:
    assert violations(reactor_violations, *PACKAGE) == []


@pytest.mark.full
def test_public_class_names_are_unique() -> None:
    assert list(duplicate_class_names(PACKAGE)) == []


@pytest.mark.full
def test_only_known_modules_can_make_tls_connections() -> None:
    """
    A new one needs a row in docs/reference/tls.md. If it calls out, it also needs a
    place in ``OUTGOING`` (testbed/lab/exposed_server.py).
    """
    uses_tls = re.compile(
        r"^\s*(import|from) (ssl|requests|acme|urllib\.request|twisted\.web\.client)\b"
        r"|^\s*from twisted\.web import .*client|HTTPSConnection|SSL\.Connection\("
        r"|TLSMemoryBIOFactory|ClientTLS|connectSSL|startTLS|clientFromString",
        re.MULTILINE,
    )

    assert {source.path for source in PACKAGE if uses_tls.search(source.text)} == {
        "gossipchat/server/preauth_limits.py",
        "gossipchat/server/web/certificates/authority.py",
        "gossipchat/cluster/member/net/links/encryption.py",
        "gossipchat/cluster/member/net/threaded_tls.py",
        "gossipchat/chat/node/services/alerts/web_push.py",
    }


def test_no_module_imports_a_test_module() -> None:
    """Put code that tests share in a helper module next to them, or in testbed/."""
    # Parsing every test would take seconds.
    pattern = re.compile(r"^ *(?:from|import) (?:tests)?\..*\btest_\w+", re.MULTILINE)
    importers = [
        each.path for each in read_sources("tests") if pattern.search(each.text)
    ]

    assert importers == []
    assert pattern.search("from tests.unit.server.api.test_messages import apply")


def test_twistd_plugin_is_one_file_that_imports_only_service_maker() -> None:
    """
    Every run of twistd loads the plugin, so it must be cheap to import. An
    ``__init__.py`` next to it would shadow the real twisted package.
    """
    (plugin,) = read_sources("twisted")
    imported = [name for _, name in plugin.imports]
    assert imported == ["twisted.application.service.ServiceMaker"]


def test_command_line_starts_without_importing_twisted() -> None:
    """Scripts run `gossipchat` in loops, and importing Twisted takes 0.3 seconds."""
    code = "import sys, gossipchat.apps.cli.main; print('twisted' in sys.modules)"
    output = subprocess.check_output([sys.executable, "-c", code])
    assert output == b"False\n"


@pytest.mark.parametrize(
    ("text", "expected_count"),
    [
        ("import time", 1),
        ("from os import urandom", 1),
        ("from random import choice", 1),
        ("from twisted.internet import defer", 1),
        ("import requests", 1),
        ("def f():\n    import socket", 1),
        ("open('x')", 1),
        ("Ed25519PrivateKey.generate()", 1),
        ("import heapq, msgpack\nfrom random import Random\nlink.open()", 0),
    ],
)
def test_io_is_rejected_only_in_sans_io_code(text: str, expected_count: int) -> None:
    core = module("cluster/membership/machine.py", text)
    simulator = Source(path="testbed/simulator/network.py", text=text)
    storage = module("chat/storage/messages/reader.py", text)

    assert len(violations(io_violations, core)) == expected_count
    assert len(violations(io_violations, simulator)) == expected_count
    assert violations(io_violations, storage) == []


@pytest.mark.parametrize("wrapper", ["base.system", "chat.storage"])
def test_sans_io_code_cannot_reach_the_host_through_our_wrappers(wrapper: str) -> None:
    core = module("chat/protocol/machine.py", f"from gossipchat.{wrapper} import files")
    assert len(violations(io_violations, core)) == 1


def test_global_reactor_import_is_rejected_only_in_layers_below_the_node() -> None:
    text = "from twisted.internet import reactor"
    for path in (
        "cluster/member/net/transport.py",
        "cluster/member/running.py",
        "chat/storage/storage.py",
    ):
        assert len(violations(reactor_violations, module(path, text))) == 1
    assert violations(reactor_violations, module("tap.py", text)) == []


def test_two_public_classes_with_the_same_name_are_reported() -> None:
    sources = [module("a.py", "class Link: ..."), module("b.py", "class Link: ...")]
    assert len(list(duplicate_class_names(sources))) == 1
