"""
Record the compatibility fixtures of this version from real nodes.

Usage: python -m tests.compat.record [--release NAME] [--replace]
"""

import argparse
import json
import shutil
import sys
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

import gossipchat
from gossipchat.chat.node.datadir.team_files import read_team
from gossipchat.cluster.wire import frames
from testbed.lab import Lab, NodeProcess, Row, pause
from tests.compat import scenario
from tests.compat.captures import Capture, describe, missing_types, objects_in
from tests.compat.contents import read_contents
from tests.compat.releases import FIXTURES, Release
from tests.compat.samples import build_samples

WIRETAP = Path(__file__).with_name("wiretap")

HOST = "127.0.46.1"
"""The nodes' address. Nodes that are started from the fixtures try to contact it, so it
is outside the range that tests use."""

SETTLE_SECONDS = 3.0
"""Seconds for which a node's contents must stay the same before they are recorded."""

WARNING = "Every key in this directory is a public test key. Never use it for real.\n"


def main() -> None:
    parser = argparse.ArgumentParser(description="Record compatibility fixtures.")
    parser.add_argument(
        "--release",
        default=gossipchat.__version__,
        help="the name of the new directory (default: %(default)s)",
    )
    parser.add_argument(
        "--replace",
        action="store_true",
        help="overwrite the fixtures of a release that has not been published",
    )
    options = parser.parse_args()
    directory = FIXTURES / options.release
    if directory.exists() and not options.replace:
        sys.exit(f"{directory} exists; if it has not been published, use --replace")

    lab = Lab(record_timing=lambda description, seconds: None)
    try:
        recorded = record(lab)
        shutil.copytree(recorded.directory, directory, dirs_exist_ok=True)
    except Exception:
        sys.stderr.write(lab.logs())
        raise
    finally:
        lab.close()
    sys.stdout.write(f"wrote {directory}\n")


def record(lab: Lab) -> Release:
    """Run the scenario, and write the fixtures to a temporary directory in the lab."""
    lab.host = HOST
    for name in (*scenario.NODES, "tina"):
        output = f"CAPTURE_FILE={lab.home / name}.captures"
        lab.command_prefixes[name] = ("env", f"PYTHONPATH={WIRETAP}", output)
    scenario.run_shared_key_cluster(lab)
    secrets = scenario.run_team(lab)

    chat_nodes = [node for node in lab.nodes if node.name in scenario.CHAT_NODES]
    contents = {
        "recorded_at": int(time.time()),
        "public_test_secrets": secrets,
        "nodes": _read_settled_contents(chat_nodes),
    }
    _stop_nodes(lab)
    assert not lab.tracebacks()

    release = Release(lab.home / "release")
    release.directory.mkdir()
    text = json.dumps(contents, indent=1) + "\n"
    release.contents_path.write_text(text, encoding="ascii")
    captures = _choose_captures(list(_sent_messages(lab, secrets["invite_code"])))
    if missing := missing_types(captures):
        sys.exit(f"no capture of {missing}: extend scenario.py or samples.py")
    release.captures_path.write_bytes(msgspec.json.Encoder().encode_lines(captures))
    _write_archive(lab, release.archive_path)
    return release


def _read_settled_contents(nodes: list[NodeProcess]) -> dict[str, Row]:
    def read_if_settled() -> dict[str, Row] | None:
        before = {node.name: read_contents(node) for node in nodes}
        pause(SETTLE_SECONDS)
        after = {node.name: read_contents(node) for node in nodes}
        return after if after == before else None

    return nodes[0].lab.wait_for(read_if_settled, "the nodes have settled", timeout=180)


def _stop_nodes(lab: Lab) -> None:
    """Stop all nodes. Bert's is killed, so that it leaves a write-ahead log behind."""
    for node in lab.nodes:
        if node.name == "bert":
            node.kill()
        elif node.process.poll() is None:
            assert node.stop() == 0


def _write_archive(lab: Lab, path: Path) -> None:
    def without_user(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    with tarfile.open(path, "w:gz") as archive:
        for name in scenario.NODES:
            (lab.home / name / "PUBLIC-TEST-KEYS.txt").write_text(WARNING, "ascii")
            archive.add(lab.home / name, arcname=name, filter=without_user)


def _sent_messages(lab: Lab, invite_code: str) -> Iterator[Capture]:
    """
    Yield a capture of each message that the nodes sent and each signed value in it.
    """
    team = read_team(lab.home / "anna")
    assert team is not None
    context = {"recovery_public_key": team.recovery_public_key}
    for statement in team.statements:
        yield Capture.of("statement", statement, **context)
    for key in team.keys:
        yield Capture.of("cluster-key", key, **context)
    yield Capture.of("invite-code", invite_code.encode())

    for path in sorted(lab.home.glob("*.captures")):
        for line in path.read_bytes().splitlines():
            capture = msgspec.json.decode(line, type=Capture)
            yield capture
            if capture.format == "join":
                yield Capture(format="invite-code", data=capture.context["code"])
            elif isinstance(frame := capture.decode(), frames.Batches):
                yield from (Capture.of("batch", batch) for batch in frame.batches)


def _choose_captures(sent: list[Capture]) -> list[Capture]:
    """
    Choose a few small captures that together use every message type and field.

    Messages that real nodes sent are preferred. A synthetic message from ``samples`` is
    chosen only if it has a type or field that the nodes never sent.
    """
    samples = list(build_samples())
    for sample in samples:
        sample.is_sample = True

    chosen = []
    covered: set[tuple[str, str, str]] = set()
    for capture in [*sorted(sent, key=lambda capture: len(capture.data)), *samples]:
        capture.meaning = describe(capture.decode())
        used = {
            (capture.format, item["type"], field)
            for item in objects_in(capture.meaning)
            for field, value in item.items()
            if value
        }
        if not used <= covered:
            covered |= used
            chosen.append(capture)
    return sorted(chosen, key=lambda capture: capture.format)


if __name__ == "__main__":
    main()
