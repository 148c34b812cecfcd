"""
Check that every claim about faults and attacks has a test with the ``promise`` marker.

The markers are read from the source, because importing every test module is slow.
"""

import re

from tests.architecture.rules import ROOT

MARKER = re.compile(r'^ *@pytest\.mark\.promise\("(.+)"\)', re.MULTILINE)

FAULTS = {
    "no-essential-node": "No node is essential",
    "durability": "An acknowledged message reaches every node, once",
    "detection": "Failures are detected, and healthy members are not declared dead",
    "names": "A node keeps its name, and is found at its new address",
    "restarts": "A node and its clients resume after a restart",
    "partitions": "Partitions heal automatically",
    "nat": "Members behind NAT stay connected",
    "restores": "Restores and clones lose and repeat nothing",
    "disks": "A node recovers from a full or corrupt disk",
    "replies": "A reply is not shown before its parent",
    "clocks": "Wrong clocks do not keep a message from being shown",
    "limits": "Limits are announced, and a flood pauses only its sender",
    "team-recovery": "A team recovers from crashes and partitions",
    "file-recovery": "Files survive crashes and partitions",
}
"""The promises of the fault tolerance page, by the name that a marker gives."""

ATTACKS = {
    "revocation": "Whatever is revoked stays revoked",
    "strangers": "Strangers can neither get in nor stop a node",
    "clients": "Web pages and anonymous clients can neither get in nor lock users out",
    "sessions": "An account or a session has only its own rights",
    "key-holders": "A holder of the cluster key cannot forge messages or crash a node",
    "relays": "Relaying gives an attacker no new powers",
    "files": "Files stay private, and cannot harm a node or a browser",
    "invites": "An invite code admits one device, once",
    "impostors": "A nick that moves to another person is noticed",
    "team-members": "A team's member cannot exceed their role or prevent their removal",
    "admins": "An admin cannot exceed their rank",
    "removal": "A removed device can read nothing new and change nothing",
    "theft": "A team can recover from a stolen device",
    "private-text": "Private text reaches only its readers",
    "hostile-text": "A message cannot run code or imitate another",
    "erasure": "A deleted message is erased, and only its author can erase it",
    "private-rooms": "Only a private room's members can read or change it",
}
"""The promises of the threat model, by the name that a marker gives."""


def test_every_promise_has_a_test_and_every_marker_names_a_promise() -> None:
    marked = {
        name
        for path in (ROOT / "tests").rglob("test_*.py")
        for name in MARKER.findall(path.read_text(encoding="utf-8"))
    }
    assert marked == {*FAULTS, *ATTACKS}
