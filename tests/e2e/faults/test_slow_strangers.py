"""A server on the internet keeps working while strangers hold its connections open."""

import shutil
import socket
import ssl
import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from http.client import HTTPSConnection
from itertools import cycle, product
from urllib.parse import urlsplit

import pytest

from gossipchat.base.types import DEFAULT_PORT
from gossipchat.server.web.server import SERVER_WEB_LIMITS
from testbed.lab.browser import open_browsers
from testbed.lab.nat import HTTPS_PORT, PUBLIC_NETWORK, NatLab
from testbed.lab.servers import TeamWithServer
from testbed.network.interfaces import HOST_INTERFACE, ip
from testbed.network.namespaces import call_in
from tests.e2e.faults.attackers import in_background

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("second browser")]

IRC_PORT = 6697

SOURCES = [f"{PUBLIC_NETWORK}.{number}" for number in range(100, 250)]
"""More addresses than the web UI has slots for anonymous connections."""

HANDSHAKES_PER_SECOND = 30

SLOWHTTPTEST_MODES = {
    "slow headers": ("-H", "-i", "3"),
    "slow body": ("-B", "-i", "3"),
    "ranges": ("-R",),
    "slow read": ("-X", "-w", "10", "-y", "20", "-z", "5"),
}


@pytest.mark.soak
@pytest.mark.skipif(
    shutil.which("slowhttptest") is None, reason="not installed: slowhttptest"
)
def test_server_works_during_each_mode_of_slowhttptest(internet: NatLab) -> None:
    with besieged_team(internet) as team:
        for mode, options in SLOWHTTPTEST_MODES.items():
            with slowhttptest(internet, options):
                check_team_works(team, mode)


@contextmanager
def besieged_team(lab: NatLab) -> Iterator[TeamWithServer]:
    """Start a team, and keep abandoning TLS handshakes on its server's ports."""
    irc = f"--irc=tcp:{IRC_PORT}:interface=0.0.0.0"
    team = TeamWithServer.start(lab, "--no-certificate", irc)
    team.anna.request("add_account", account="dora", server="hub")
    laptops = (team.anna, team.cleo)
    lab.wait_for_all_alive([*laptops, team.server])
    lab.wait_for_each(laptops, lambda node: node.status()["relays"] == ["hub"])
    suspicions = [node.counter("members.suspect") for node in laptops]

    namespace = lab.namespace_of("botnet")
    for source in SOURCES:
        ip("-n", namespace, "address", "add", f"{source}/24", "dev", HOST_INTERFACE)
    attack = partial(abandon_handshakes, lab.host_of("hub"))
    with in_background(lambda stop: call_in(namespace, partial(attack, stop))):
        lab.wait_for(
            lambda: web_connections(lab) >= SERVER_WEB_LIMITS.anonymous,
            "strangers hold every slot",
            timeout=120,
        )
        yield team

    assert [node.counter("members.suspect") for node in laptops] == suspicions
    assert not any(each in str(team.server.status()["warnings"]) for each in SOURCES)


def check_team_works(team: TeamWithServer, label: str) -> None:
    """Use a webhook, the relay and a new browser. No request is retried."""
    lab = team.lab
    webhook = team.anna.request("add_webhook", room="#lobby", nick="ci", server="hub")
    post = partial(post_alert, webhook["url"], f"alert during {label}")
    assert call_in(lab.namespace_of("monitor"), post) == 200

    sent = team.anna.say(f"chat during {label}")
    lab.wait_for(lambda: sent in team.cleo.ids(), "the message crosses the relay")

    with open_browsers(team.cleo, sign_in=False) as (ui,):
        ui.driver.get(team.anna.request("link", account="dora")["url"])
        ui.wait_for_text(f"alert during {label}")
        ui.wait_for_text(f"chat during {label}")


@contextmanager
def slowhttptest(lab: NatLab, options: Sequence[str]) -> Iterator[None]:
    """Attack the web UI with 50 new connections a second."""
    url = f"https://{lab.host_of('hub')}/"
    command = ("slowhttptest", *options, "-u", url, "-c", "20000", "-r", "50")
    log = lab.home / "slowhttptest.log"
    with log.open("wb") as output:
        process = lab.spawn(*lab.command_prefix("stranger"), *command, output=output)
    # It reports every five seconds.
    lab.wait_for(
        lambda: log.read_text().count("service available") > 2, "it is running"
    )
    yield
    assert process.poll() is None, log.read_text()
    process.kill()


def abandon_handshakes(host: str, stop: threading.Event) -> None:
    """Send nothing, half of a TLS ClientHello or all of it, and then stay silent."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        trusting_context().wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    hello = outgoing.read()
    openings = cycle([b"", hello[: len(hello) // 2], hello, hello])
    ports = (HTTPS_PORT, DEFAULT_PORT, IRC_PORT)
    held = deque[socket.socket]()
    for source, port in cycle(product(SOURCES, ports)):
        if stop.wait(1 / HANDSHAKES_PER_SECOND):
            break
        held.append(socket.create_connection((host, port), 60, (source, 0)))
        with suppress(ConnectionError):
            held[-1].sendall(next(openings))
        if len(held) > len(SOURCES) * len(ports):
            held.popleft().close()
    for connection in held:
        connection.close()


def web_connections(lab: NatLab) -> int:
    command = ("ss", "-Htn", "state", "established", f"sport = :{HTTPS_PORT}")
    return len(lab.run(*lab.command_prefix("hub"), *command).stdout.splitlines())


def post_alert(url: str, text: str) -> int:
    parts = urlsplit(url)
    connection = HTTPSConnection(parts.netloc, timeout=60, context=trusting_context())
    with closing(connection):
        connection.request("POST", parts.path, text)
        return connection.getresponse().status


def trusting_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
