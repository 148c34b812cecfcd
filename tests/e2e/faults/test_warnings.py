"""Every client presents the node's warnings, and admits when it has lost the node."""

import re
import shutil
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from gossipchat.api.warnings import all_warning_kinds
from gossipchat.base.warnings import Audience, WarningKind
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers
from testbed.lab.controls import click, close_dialogs
from testbed.lab.irc import Irc, connect_as_bot, connect_as_owner
from testbed.lab.metrics import METRICS, http_request
from testbed.lab.node import NodeProcess
from testbed.lab.terminal import PtyProcess, Tmux
from testbed.team_builder import TeamBuilder

KINDS = all_warning_kinds()

pytestmark = [
    pytest.mark.processes,
    pytest.mark.xdist_group("second browser"),
    pytest.mark.skipif(shutil.which("tmux") is None, reason="tmux is not installed"),
]

PHONE_TABS = ("Chats", "Mentions", "People", "Network")

WITH_OWN_BANNER = {
    "team_change_undone",
    "leave_requested",
    "nick_disputed",
    "recovery_key_stored",
    "went_offline",
}
"""The web UI builds these banners from the team's state, so they cannot be planted. It
shows the last one in its status pill."""

READ_BANNERS = """
    const slots = () => [...document.querySelectorAll(".banner-slot")];
    const slot = () => slots().findLast((each) => each.checkVisibility());
    slot()?.querySelector(".more-banners[aria-expanded=false]")?.click();
    setTimeout(() => arguments[0](slot()?.innerText ?? ""));
"""


def test_every_client_shows_each_declared_warning_to_the_right_people(lab: Lab) -> None:
    """Anna owns the node and the team. Wren and a bot are guests on her node."""
    planted = lab.home / "planted"
    planted.write_text("")
    shim = Path(__file__).with_name("planted_warnings")
    prefix = ("env", f"PYTHONPATH={shim}", f"PLANTED_WARNINGS={planted}")
    lab.command_prefixes["anna"] = prefix
    options = (*WEB_UI_OPTIONS, *METRICS, "--irc", "tcp:0")
    (anna,) = lab.start_team(TeamBuilder.of("anna"), options=options)
    anna.request("add_account", account="wren")

    with ExitStack() as stack:
        desktop, phone = stack.enter_context(open_browsers(anna, anna, sign_in=False))
        desktop.sign_in()
        click(desktop, "No one else online")
        phone.sign_in(account="wren")
        phone.emulate_phone()
        click(phone, "Back")
        screen = stack.enter_context(closing(Tmux(lab, anna, (400, 120))))
        screen.wait_for("#lobby>")
        screen.press("M-w")
        tail = stack.enter_context(closing(start_client(anna, "tail", "--follow")))
        plain = stack.enter_context(closing(start_client(anna, "chat", "--plain")))
        irc = stack.enter_context(closing(connect_as_owner(anna)))
        bot = stack.enter_context(closing(connect_as_bot(anna, "bot")))

        def expect(name: str, read: Callable[[], object], codes: set[str]) -> None:
            """Wait until, of the current batch, a client shows exactly these codes."""
            lab.wait_for(
                lambda: set(re.findall(r"planted-(\w+)", str(read()))) & batch == codes,
                f"{name} shows {sorted(codes)}",
            )

        for batch in batches():
            planted.write_text(" ".join(batch))
            for_guests = select(batch, lambda kind: kind.audience is Audience.EVERYONE)
            with_banner = (
                select(batch, lambda kind: not kind.is_quiet) - WITH_OWN_BANNER
            )

            expect("status", lambda: anna.run_in_process("status").stdout, batch)
            expect("the log", anna.output, batch)
            notes = select(batch, lambda kind: kind.severity == "info")
            printed = batch - select(notes, lambda kind: kind.is_quiet)
            expect("tail", lambda: tail.text, batch - (notes - {"went_offline"}))
            expect("the plain terminal", lambda: plain.text, printed)
            expect("the full-screen terminal", lambda: screen.rows, batch)
            expect("IRC", partial(read_irc, irc), printed)
            expect("the bot's IRC", partial(read_irc, bot), for_guests & printed)
            expect("the desktop", lambda: desktop.texts(".listed-warning"), batch)
            expect("its banner", partial(read_banners, desktop), with_banner)
            for tab in PHONE_TABS[:-1]:
                click(phone, tab)
                expect(tab, partial(read_banners, phone), for_guests & with_banner)
                close_dialogs(phone)
            click(phone, "Network")
            expect("Network", lambda: phone.texts(".listed-warning"), for_guests)

            metrics = http_request(anna, "/metrics")[1]
            assert batch <= set(re.findall(r'code="(\w+)".*} [1-9]', metrics))
            is_critical = any(KINDS[code].severity == "critical" for code in batch)
            assert anna.run_in_process("status", "--check").returncode == is_critical

        # A device that its owner has acknowledged stays dismissed after a reload.
        planted.write_text("device_added key_unknown")
        desktop.open()
        desktop.wait_for_text("planted-device_added", ".banner")
        click(desktop, "Dismiss")
        desktop.open()
        desktop.wait_for(
            lambda: "planted-key_unknown" in read_banners(desktop), "it has reloaded"
        )
        assert "planted-device_added" not in read_banners(desktop)

        planted.write_text("")
        for client in (tail, plain, irc):
            client.wait_for("Resolved: ")
        assert not desktop.console_errors()


def test_clients_without_their_node_say_so_and_show_nobody_as_online(lab: Lab) -> None:
    anna, bert = lab.start_team(TeamBuilder.of("anna", "bert"), options=WEB_UI_OPTIONS)
    with ExitStack() as stack:
        stack.enter_context(closing(start_client(bert, "chat", "--plain")))
        (phone,) = stack.enter_context(open_browsers(anna))
        phone.emulate_phone()
        click(phone, "Back")
        phone.wait_for(
            lambda: len(phone.texts(".presence.online")) > 1, "bert is online"
        )
        tail = stack.enter_context(closing(start_client(anna, "tail", "--follow")))
        plain = stack.enter_context(closing(start_client(anna, "chat", "--plain")))
        plain.wait_for("You are anna")

        def is_tail_following() -> bool:
            anna.say("anybody?")
            return "anybody?" in tail.text

        lab.wait_for(is_tail_following, "tail has connected")

        anna.freeze()

        for client in (tail, plain):
            client.wait_for("Your node is not responding")
        for tab in PHONE_TABS:
            click(phone, tab)
            phone.wait_for(
                lambda: "isn’t responding" in read_banners(phone), f"{tab} says so"
            )
            assert not phone.texts(".presence.online")
            assert not re.search(r"Online|\d online|\d of \d", phone.texts("body")[0])
            close_dialogs(phone)

        anna.thaw()

        for client in (tail, plain):
            client.wait_for("Your node is responding again")
        phone.wait_for_text("2 of 2", ".ring-center")


def batches() -> list[set[str]]:
    """Divide all codes into groups within which no warning hides another."""
    groups: list[set[str]] = []
    for code, kind in KINDS.items():
        hiding = {other.code for other in KINDS.values() if kind in other.hides}
        group = next((each for each in groups if not each & hiding), None)
        if group is None:
            groups.append({code})
        else:
            group.add(code)
    return groups


def select(codes: set[str], condition: Callable[[WarningKind], bool]) -> set[str]:
    return {code for code in codes if condition(KINDS[code])}


def start_client(node: NodeProcess, *words: str) -> PtyProcess:
    return PtyProcess(node.lab, "gossipchat", *words, "--data", str(node.data_dir))


def read_irc(client: Irc) -> list[str]:
    client.send()
    return client.received


def read_banners(ui: Browser) -> str:
    """Step through the visible banners, and return all of their texts."""
    return str(ui.driver.execute_async_script(READ_BANNERS))
