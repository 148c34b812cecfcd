"""The package keeps to its layers, and the rules notice what does not."""

import subprocess
import sys

import pytest

from tests.architecture.rules import (
    Source,
    import_complaints,
    names_used_twice,
    purity_complaints,
    read,
)

PACKAGE = read("gossipchat")


def test_an_import_goes_down_the_layers() -> None:
    assert [said for source in PACKAGE for said in import_complaints(source)] == []


def test_what_is_pure_stays_pure() -> None:
    """The simulator too, or no seed would replay."""
    sources = [*PACKAGE, *read("simulator")]
    assert [said for source in sources for said in purity_complaints(source)] == []


def test_a_public_class_has_its_name_for_itself() -> None:
    assert list(names_used_twice(PACKAGE)) == []


def test_the_only_plugin_is_light() -> None:
    """twistd reads it at each start. With an __init__.py it would hide Twisted."""
    (plugin,) = read("twisted")
    assert [name for _, name in plugin.imports] == [
        "twisted.application.service.ServiceMaker"
    ]


def test_the_command_starts_without_twisted() -> None:
    """Scripts poll `gossipchat`; importing Twisted alone costs 0.3 s."""
    code = "import sys, gossipchat.cli.main; print('twisted' in sys.modules)"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True)
    assert ran.stdout == b"False\n"


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("wire/memberlist.py", "from gossipchat.membership import events"),
        ("wire/memberlist.py", "import gossipchat.node.api"),
        ("membership/machine.py", "from gossipchat.chat.events import Line"),
        ("membership/machine.py", "from ..replication import events"),
        ("wire/go_codec.py", "def f():\n    from gossipchat import peer"),
        ("frontends/socket.py", "from gossipchat.node import driver"),
        ("frontends/irc/server.py", "from gossipchat.client import server"),
        ("api/requests.py", "from gossipchat.node import driver"),
        ("api/requests.py", "from gossipchat.client import client"),
        ("cli/main.py", "from gossipchat.api import requests"),
        ("cli/main.py", "from gossipchat.node import api"),
        ("terminal/chat.py", "from gossipchat.cli import main"),
        ("node/service.py", "from gossipchat.tap import Options"),
        ("attic/old.py", "import json"),
        ("wire/memberlist.py", "from gossipchat import attic"),
    ],
)
def test_an_import_up_or_sideways_is_noticed(path: str, text: str) -> None:
    assert len(list(import_complaints(Source(f"gossipchat/{path}", text)))) == 1


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("peer.py", "from gossipchat.wire.packets import Packet"),
        ("membership/machine.py", "from . import events"),
        ("types.py", "from gossipchat.errors import UsageError"),
        ("frontends/irc/server.py", "from gossipchat.node.api import ChatNode"),
        ("frontends/web/server.py", "from gossipchat.api.connection import Connection"),
        ("cli/main.py", "from gossipchat.client.connection import call"),
        ("cli/main.py", "from gossipchat import __version__"),
        ("__init__.py", "from gossipchat.cluster import Cluster"),
    ],
)
def test_an_import_downwards_is_welcome(path: str, text: str) -> None:
    assert list(import_complaints(Source(f"gossipchat/{path}", text))) == []


@pytest.mark.parametrize(
    ("text", "complaints"),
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
def test_what_is_impure_is_noticed_in_pure_code(text: str, complaints: int) -> None:
    pure = Source("gossipchat/membership/machine.py", text)
    assert len(list(purity_complaints(pure))) == complaints
    assert list(purity_complaints(Source("gossipchat/store/reader.py", text))) == []


def test_the_global_reactor_is_noticed_below_the_node() -> None:
    text = "from twisted.internet import reactor"
    assert len(list(purity_complaints(Source("gossipchat/net/udp.py", text)))) == 1
    assert list(purity_complaints(Source("gossipchat/tap.py", text))) == []


def test_a_second_class_of_one_name_is_noticed() -> None:
    sources = [Source(f"gossipchat/{part}.py", "class Link: ...") for part in "ab"]
    assert len(list(names_used_twice(sources))) == 1
