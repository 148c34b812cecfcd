"""Invite codes and sign-in links stop working when their time is up."""

from contextlib import closing
from urllib.parse import urlsplit

import pytest

from gossipchat.base.errors import RefusedError
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS
from testbed.lab.invites import found_team, start_alone
from testbed.lab.processes import set_clock_offset, skewed_clock_prefix
from tests.unit.server.web.clients import WebSocketClient

pytestmark = pytest.mark.processes

MINUTE = 60
HOUR = 60 * MINUTE


def open_link(url: str) -> dict[str, str]:
    link = urlsplit(url)
    with closing(WebSocketClient(link.port or 0)) as tab:
        return dict(tab.sign_in(link=link.fragment))


@pytest.mark.promise("revocation")
def test_links_last_an_hour_and_codes_a_day(lab: Lab) -> None:
    clock = lab.home / "anna.off"
    lab.command_prefixes["anna"] = skewed_clock_prefix(clock, 0)
    anna = found_team(lab, "anna", "--nick", "anna", *WEB_UI_OPTIONS)
    bert = start_alone(lab, "bert", "--nick", "bert")
    anna.request("add_account", account="wren")
    early, late = (anna.request("link", account="wren")["url"] for _ in range(2))
    codes = [anna.request("invite", device=each)["code"] for each in (False, True)]

    set_clock_offset(clock, HOUR - 5 * MINUTE)
    assert "token" in open_link(early)
    set_clock_offset(clock, HOUR)
    assert open_link(late) == {"refused": "invalid_link"}

    set_clock_offset(clock, 23 * HOUR)
    for code in codes:
        assert bert.stream("accept", code=code, preview=True)[-1]["stage"] == "preview"
    set_clock_offset(clock, 24 * HOUR)
    for code in codes:
        with pytest.raises(RefusedError, match="has expired; ask for a new one"):
            bert.stream("accept", code=code)
    assert not anna.stream("invites")
    states = [each["state"] for each in anna.stream("invites", closed=True)]
    assert states == ["expired", "expired"]
