"""Tests of a node that restarts without the latest changes to its team's roster."""

import pytest

from tests.e2e.harness import Lab
from tests.teams import TeamBuilder

pytestmark = pytest.mark.processes


class RepeatedMessageError(AssertionError):
    """A message got a new arrival number, so a resumed ``tail`` shows it again."""


@pytest.mark.soak
@pytest.mark.xfail(
    raises=RepeatedMessageError,
    strict=True,
    reason="a known fault: see 'Faults that are not handled' in fault-tolerance.md",
)
def test_new_members_message_is_not_repeated_if_their_admission_was_not_saved(
    lab: Lab,
) -> None:
    """
    Anna's node stores Bert's message, but stops before it has saved the roster that
    admits him, as it can when its disk is full. The soak test found this with seed 5.
    """
    team = TeamBuilder.of("anna")
    team.install("anna", lab.home / "earlier")
    outdated_state = (lab.home / "earlier/team/state.msgpack").read_bytes()
    team.invite("bert")
    anna, bert = lab.start_team(team)
    message_id = bert.say("hello")

    def arrival_number() -> int | None:
        rows = anna.messages_by_arrival()
        return next((row["n"] for row in rows if row["id"] == message_id), None)

    first_number = lab.wait_for(arrival_number)
    assert anna.stop() == 0
    (anna.data_dir / "team/state.msgpack").write_bytes(outdated_state)
    anna.restart()
    bert.say("after the restart")
    lab.wait_for(lambda: anna.texts() == ["hello", "after the restart"])

    if arrival_number() != first_number:
        raise RepeatedMessageError(message_id)
