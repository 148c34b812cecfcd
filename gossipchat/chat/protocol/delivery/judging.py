"""Ask storage to judge actions whenever their verdicts may have changed."""

from collections.abc import Iterable

from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.bodies import RuleChange
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.events import (
    ActionsJudged,
    Effect,
    JudgeActions,
    MessagesDiscarded,
    RuleChanged,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.team.roster.admins import admins_of
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import Notify

RETRY_DELAY = 5.0
"""Seconds before a step is repeated after a disk error."""


class Judging:
    """
    Keep the rules in memory in step with storage's verdicts (see ``authority``).

    Args:
        state: The shared state of chat.
        has_due_actions: Whether storage has actions to judge from an earlier run.
    """

    def __init__(self, state: ChatState, *, has_due_actions: bool) -> None:
        self._state = state
        roster = state.people.roster
        self._admins = None if roster is None else admins_of(roster)
        # The roster is stored separately, so it may have changed since the last step.
        self._has_work = has_due_actions or roster is not None
        self._devices: set[AuthorKey] = set()
        self._running: JudgeActions | None = None

    def start(self) -> list[Effect]:
        """Resume any work from an earlier run."""
        return self._next_step()

    def judge_due(self) -> list[Effect]:
        """Judge the actions that storage has marked as due."""
        self._has_work = True
        return self._next_step()

    def judge_device(self, device: AuthorKey) -> list[Effect]:
        """Judge a device's actions again, because others of them may be discarded."""
        self._devices.add(device)
        return self.judge_due()

    def follow(self, roster: TeamRoster) -> list[Effect]:
        """Switch to a new team roster, which may promote or demote admins."""
        previous = self._admins
        self._admins = admins_of(roster)
        return [] if self._admins == previous else self.judge_due()

    def handle_judged(self, judged: ActionsJudged) -> list[Effect]:
        """Apply storage's verdicts to the rules, and start the next step."""
        request = self._running
        self._running = None
        self._has_work |= judged.has_more or judged.failed
        if judged.failed:
            self._devices.update(request.devices if request else ())
            return self._state.call_later(RETRY_DELAY, self._next_step)

        effects = self.report_changes(judged.changed)
        if judged.retracted:
            effects.append(Notify(MessagesDiscarded(judged.retracted)))
        return effects + self._next_step()

    def report_changes(self, messages: Iterable[ChatMessage]) -> list[Effect]:
        """Announce the flags and memberships that some stored messages affect."""
        keys = [each.rule for each in messages if isinstance(each.body, RuleChange)]
        if keys:
            self._state.rules.clear()
        return [Notify(RuleChanged(key)) for key in dict.fromkeys(keys) if key]

    def _next_step(self) -> list[Effect]:
        is_busy = self._running is not None or self._state.is_scheduled(self._next_step)
        if is_busy or not self._has_work:
            return []
        discarded = self._state.discarded.copy()
        roster = self._state.people.roster
        self._running = JudgeActions(
            admins=self._admins,
            roster_label=b"" if roster is None else roster.label,
            is_discarded=discarded.has_entry,
            is_cut_off=discarded.will_never_arrive,
            devices=frozenset(self._devices),
            wall_ms=self._state.wall_ms,
        )
        self._has_work = False
        self._devices.clear()
        return [self._running]
