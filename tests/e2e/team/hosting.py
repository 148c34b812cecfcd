"""Add a server that hosts devices to a team of real nodes."""

from testbed.lab import NodeProcess
from testbed.lab.servers import ServerProcess, add_server, start_server, wait_for_server


def run(node: NodeProcess, *words: str) -> str:
    result = node.run_in_process(*words)
    assert result.returncode == 0, result.stderr
    return result.stdout


def add_hub(admin: NodeProcess, name: str, *others: NodeProcess) -> ServerProcess:
    server = start_server(admin.lab, name, "--no-certificate", "--web=tcp:0")
    add_server(admin, server)
    for node in others:
        wait_for_server(node, server)
    return server
