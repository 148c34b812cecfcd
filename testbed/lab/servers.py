"""Run a team's server, and build a team behind NAT that uses one."""

import re
import shutil
from dataclasses import dataclass

from testbed.lab.invites import UnconfiguredNode, found_team, start_alone
from testbed.lab.lab import Lab
from testbed.lab.nat import NatLab
from testbed.lab.node import NodeProcess
from testbed.lab.output import CommandResult
from testbed.network.routers import Router

DOMAIN = "chat.example.com"

CODE_LINE = re.compile(r"^gossipchat:\w+$", re.MULTILINE)


class ServerProcess(UnconfiguredNode):
    """A ``gossipchat server run`` process. It has only the options that it is given."""

    def command(self) -> tuple[str, ...]:
        return ("gossipchat", "server", "run", f"--data={self.data_dir}", *self.options)

    def code(self) -> str:
        """Return the code that the server has printed since its latest start."""
        return self.lab.wait_for(lambda: CODE_LINE.search(self.output()))[0]

    def destroy(self) -> None:
        """Kill the server, and delete its data."""
        self.kill()
        shutil.rmtree(self.data_dir)


def start_server(lab: Lab, name: str, *options: str) -> ServerProcess:
    """
    Start a server that is not in a team yet.

    Without options, it has no certificate and no web UI. On loopback, it gets a fixed
    port.
    """
    options = options or ("--no-certificate", "--web=none")
    server = ServerProcess(lab, name, (f"--name={name}", *options))
    lab.nodes.append(server)
    server.start()
    return server


def paste_server_code(admin: NodeProcess, code: str) -> CommandResult:
    """Run ``gossipchat server add`` with a code on its standard input."""
    data = f"--data={admin.data_dir}"
    return admin.lab.run("gossipchat", "server", "add", data, stdin=f"{code}\n")


def add_server(admin: NodeProcess, server: ServerProcess) -> None:
    """Add a server to an admin's team, and wait until the admin has its addresses."""
    code = server.code()
    with server.restarting():
        assert admin.request("add_server", code=code)["online"]
    wait_for_server(admin, server)


def wait_for_server(node: NodeProcess, server: NodeProcess) -> None:
    """Wait until a node is in contact with a server, and has its addresses."""
    device = server.status()["id"]
    node.lab.wait_for(
        lambda: any(
            row["device"] == device and row["online"] and row["address"]
            for row in node.stream("servers")
        ),
        f"{node.name} has found {server.name}",
    )


class HostNames:
    """A hosts file that stands in for DNS on some of a lab's hosts."""

    def __init__(self, lab: NatLab) -> None:
        self._lab = lab
        self._path = lab.home / "hosts"
        self._path.touch()

    def use_on(self, name: str) -> None:
        """Make the commands that later start on the named host use these names."""
        script = 'mount --bind "$0" /etc/hosts && exec "$@"'
        prefix = ("unshare", "--mount", "sh", "-c", script, str(self._path))
        self._lab.command_prefixes[name] = prefix

    def point(self, domain: str, name: str) -> None:
        """Make a domain resolve to the named host, and forget any other domain."""
        self._path.write_text(
            f"127.0.0.1 localhost\n{self._lab.host_of(name)} {domain}\n"
        )


@dataclass
class TeamWithServer:
    """
    A team that Anna started behind the office's NAT, and to which she added a server.

    Cleo works from home, behind another NAT, and joined through the server. ``DOMAIN``
    resolves to the server for her. The laptops have no network options.
    """

    lab: NatLab
    office: Router
    home: Router
    names: HostNames
    server: ServerProcess
    anna: UnconfiguredNode
    cleo: UnconfiguredNode

    @classmethod
    def start(cls, lab: NatLab, *server_options: str) -> "TeamWithServer":
        """Build the team in an empty lab. The server, ``hub``, gets the options."""
        options = server_options or (f"--domain={DOMAIN}", "--no-certificate")
        office = lab.add_router("office")
        home = lab.add_router("home")
        names = HostNames(lab)
        names.point(DOMAIN, "hub")
        names.use_on("cleo")

        lab.place("anna", office)
        anna = found_team(lab, "anna")
        server = start_server(lab, "hub", *options)
        add_server(anna, server)
        cleo = join_behind(lab, home, "cleo", inviter=anna)
        wait_for_server(cleo, server)
        return cls(
            lab=lab,
            office=office,
            home=home,
            names=names,
            server=server,
            anna=anna,
            cleo=cleo,
        )


def join_behind(
    lab: NatLab, router: Router, name: str, *, inviter: NodeProcess
) -> UnconfiguredNode:
    """Start a laptop behind a router, and join the inviter's team with a new code."""
    lab.place(name, router)
    node = start_alone(lab, name)
    node.accept(inviter.request("invite")["code"])
    lab.wait_for_all_alive([inviter, node])
    return node
