"""Follow docs/how-to/balance-with-nginx.md with real nginx, under steady requests."""

import re
import shlex
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socket import create_server

import pytest

from testbed.lab import Lab, NodeProcess, child_pids
from tests.e2e.usage.examples import EXAMPLES

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(not shutil.which("nginx"), reason="no nginx: see .ci/run"),
]

GUIDE = (EXAMPLES.parent / "how-to" / "balance-with-nginx.md").read_text()

NGINX_CONFIG = """
daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    %s
}
"""

FETCH = (
    "import http.client, sys; c = http.client.HTTPConnection(sys.argv[1]);"
    " c.request('GET', '/health'); sys.exit(c.getresponse().status != 200)"
)
"""Stands in for the guide's curl, which the tests do not require."""


class Application(ThreadingHTTPServer):
    """A web server that responds with its own address."""

    status = 200

    def __init__(self, host: str) -> None:
        super().__init__((host, 0), _Handler)
        self.address = f"{host}:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: Application

    def do_GET(self) -> None:
        self.send_response(self.server.status)
        self.end_headers()
        self.wfile.write(self.server.address.encode())

    def log_message(self, format: str, *args: object) -> None:
        pass


class Fleet:
    """Three applications with their nodes, and nginx with its own."""

    def __init__(self, lab: Lab, stack: ExitStack) -> None:
        self.lab = lab
        self.served: list[str] = []
        """The application that answered each request that succeeded."""
        self.failures: list[object] = []
        self._upstream = lab.home / "upstream"
        self._upstream.write_text("server 127.0.0.1:1 down;\n")
        reload_command = self._start_nginx(stack)
        script = (sys.executable, EXAMPLES / "nginx_upstream.py", "web", self._upstream)
        handler = shlex.join(map(str, (*script, *reload_command)))
        (event_types,) = re.findall("--event-handler '(.*?)=", GUIDE)
        self.balancer = lab.start(
            "balancer",
            "--no-chat",
            f"--event-handler={event_types}={handler}",
            "--event-handler=user=touch done",
        )
        self.applications: list[Application] = []
        self.nodes: list[NodeProcess] = []
        for name in ("one", "two", "three"):
            self._start_application(name, stack)
        self.wait_for_list(*self.applications)

    def listed(self) -> set[str]:
        return set(re.findall(r"server (\S+);", self._upstream.read_text()))

    def wait_for_list(self, *applications: Application) -> None:
        """Wait until exactly these are listed, and nginx serves only from them."""
        expected = {each.address for each in applications}
        self.lab.wait_for(lambda: self.listed() == expected, f"the list is {expected}")
        self.lab.wait_for(lambda: {self._get() for _ in range(12)} == expected)
        # For 0.1 s after a reload, the previous worker still accepts connections, and
        # serves them from the previous list.
        self.lab.wait_for(
            lambda: len(child_pids(self._nginx_pid)) == 1, "nginx has one worker"
        )

    @contextmanager
    def steady_requests(self) -> Iterator[None]:
        """Send requests throughout a block, and require that none fails."""
        is_over = threading.Event()

        def send() -> None:
            while not is_over.wait(0.01):
                self._get()

        self.served.clear()
        self.failures.clear()
        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
        assert self.served
        assert not self.failures

    def _get(self) -> str | None:
        try:
            with closing(HTTPConnection("127.0.0.1", self._port, timeout=30)) as client:
                client.request("GET", "/")
                response = client.getresponse()
                body = response.read().decode()
        except (OSError, HTTPException) as exc:
            self.failures.append(exc)
            return None
        if response.status != 200:
            self.failures.append(response.status)
            return None
        self.served.append(body)
        return body

    def _start_nginx(self, stack: ExitStack) -> tuple[str, ...]:
        with create_server(("127.0.0.1", 0)) as reserved:
            self._port = reserved.getsockname()[1]
        (block,) = re.findall("```nginx(.*?)```", GUIDE, re.DOTALL)
        block = block.replace("/etc/nginx/upstreams/web", str(self._upstream))
        block = block.replace("listen 8080", f"listen 127.0.0.1:{self._port}")
        home = self.lab.home
        (home / "nginx.conf").write_text(NGINX_CONFIG % block)
        command = ("nginx", "-p", str(home), "-c", "nginx.conf", "-e", "nginx.errors")
        with open(home / "nginx.log", "wb") as output:
            nginx = self.lab.spawn(*command, output=output)
        self._nginx_pid = nginx.pid
        # Unlike the lab's SIGKILL, this also ends the worker process.
        stack.callback(nginx.wait)
        stack.callback(nginx.terminate)
        self.lab.wait_for((home / "nginx.pid").exists)
        return (*command, "-s", "reload")

    def _start_application(self, name: str, stack: ExitStack) -> None:
        application = stack.enter_context(Application(self.lab.host_of(name)))
        threading.Thread(target=application.serve_forever, args=(0.05,)).start()
        stack.callback(application.shutdown)
        self.applications.append(application)
        check = shlex.join((sys.executable, "-ISc", FETCH, application.address))
        options = (f"--tag=web={application.server_port}", f"--check=web={check}")
        node = self.lab.start(name, "--no-chat", *options, seeds=[self.balancer])
        self.nodes.append(node)


@pytest.fixture
def fleet(lab: Lab) -> Iterator[Fleet]:
    with ExitStack() as stack:
        yield Fleet(lab, stack)


def test_list_follows_applications_and_nodes_without_a_failed_request(
    fleet: Fleet,
) -> None:
    everything = fleet.applications
    with fleet.steady_requests():
        everything[0].status = 500
        fleet.wait_for_list(*everything[1:])
        everything[0].status = 200
        fleet.wait_for_list(*everything)

        for node, application in zip(fleet.nodes, everything, strict=True):
            node.stop()
            fleet.wait_for_list(*(each for each in everything if each != application))
            node.restart()
            fleet.wait_for_list(*everything)
        fleet.balancer.stop()
        fleet.balancer.restart()

        fleet.nodes[0].kill()
        fleet.wait_for_list(*everything[1:])

        # A tag that is not a port must never reach nginx's configuration.
        fleet.nodes[1].run_json("cluster", "tags", "set", "web=80; oops")
        fleet.wait_for_list(everything[2])


def test_balancer_keeps_its_list_while_no_other_node_answers(fleet: Fleet) -> None:
    """
    To the balancer, a cut looks like the end of every other node.

    One dies while the others are only silent, as when the verdicts come one by one.
    """
    lab = fleet.lab
    balancer = fleet.balancer
    first, *others = fleet.nodes
    before = fleet.listed()

    def finish_handlers() -> None:
        """Wait for a later event's handler, which runs after the earlier ones."""
        done = lab.home / "done"
        done.unlink(missing_ok=True)
        balancer.run_json("event", "done")
        lab.wait_for(done.exists)

    with fleet.steady_requests():
        for node in others:
            node.freeze()
        first.kill()
        balancer.wait_for_status(first.name, "dead")
        finish_handlers()
        assert fleet.listed() == before

        for node in others:
            node.kill()
        lab.wait_for(lambda: len(balancer.names("dead")) == len(fleet.nodes))
        finish_handlers()
        assert fleet.listed() == before

        for node in others:
            node.restart()
        fleet.wait_for_list(*fleet.applications[1:])
