"""Tests for what the demo's actions add to its timeline."""

from types import SimpleNamespace
from typing import Any

import pytest

from gossipchat.api import schema
from gossipchat.apps.demo.experiment import Experiment, TimelineEntry, TimelineKind


@pytest.mark.parametrize("is_running", [True, False])
def test_message_is_in_the_timeline_only_if_it_was_sent(is_running: bool) -> None:
    sent: list[schema.SayRequest] = []
    timeline: list[TimelineEntry] = []
    node: Any = SimpleNamespace(name="alice", is_running=is_running)
    cluster: Any = SimpleNamespace(nodes=[node])
    view: Any = SimpleNamespace(client=SimpleNamespace(send=sent.append))
    experiment = Experiment(cluster, timeline.append)
    experiment.views["alice"] = view

    experiment.send_message(node, "hello")

    assert [request.text for request in sent] == (["hello"] if is_running else [])
    assert [(entry.kind, entry.text) for entry in timeline] == (
        [(TimelineKind.CHAT, "alice: hello")] if is_running else []
    )
