"""Make a node raise the warnings whose codes are in the file ``PLANTED_WARNINGS``."""

import os
from pathlib import Path

from gossipchat.api.warnings import all_warning_kinds
from gossipchat.base.warnings import Problem
from gossipchat.cluster.member.monitoring.warning_list import WarningList

KINDS = all_warning_kinds()

_start = WarningList.start


def _planted() -> list[Problem]:
    codes = Path(os.environ["PLANTED_WARNINGS"]).read_text().split()
    return [
        KINDS[code].problem(
            f"planted-{code}.",
            rooms=("#lobby",) if KINDS[code].is_room_only else (),
            delay=0,
        )
        for code in codes
    ]


def _start_with_planted(self: WarningList) -> None:
    self.add_source(_planted)
    _start(self)


WarningList.start = _start_with_planted  # type: ignore[method-assign]
