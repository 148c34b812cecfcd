"""Pin the exit statuses of commands that a real node rejects."""

import pytest

from testbed.lab import Lab

pytestmark = pytest.mark.processes

EXIT_STATUSES = [
    (("event", "deploy", "x" * 5000), 1, "too large"),
    (("query", "load", "x" * 5000), 1, "too large"),
    (("query", "_serf_ping"), 1, "must not be empty or start with"),
    (("tags", "set", "role=" + "x" * 600), 1, "512"),
    (("tags", "set", "gc=x"), 2, "reserved"),
    (("keys", "list"), 1, "not encrypted"),
    (("rtt", "nobody"), 1, "no member named"),
    (("kv", "put", "k" * 600, "value"), 2, "at most 512"),
    (("say", "#lobby", "x" * 40_000), 1, "too long"),
    (("say", "@nobody", "hello"), 1, "nobody"),
]


def test_rejected_commands_keep_their_exit_statuses(lab: Lab) -> None:
    anna = lab.start("anna")

    for words, exit_status, reason in EXIT_STATUSES:
        result = anna.run_in_process(*words)

        assert reason in result.stderr, words[:2]
        assert result.returncode == exit_status, words[:2]
