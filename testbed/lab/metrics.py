"""Query a real node's metrics and health endpoints."""

from urllib.parse import urlsplit

from testbed.lab import NodeProcess

METRICS = ("--metrics", "tcp:0")

HTTP_CLIENT_SCRIPT = (
    r'exec 3<>/dev/tcp/127.0.0.1/$0; printf "$1 HTTP/1.0\r\n\r\n" >&3; cat <&3'
)


def metrics_port(node: NodeProcess) -> int:
    return int(urlsplit(node.status()["frontends"]["metrics"]).port)


def http_request(node: NodeProcess, path: str, method: str = "GET") -> tuple[int, str]:
    """
    Send a request from the node's network namespace and return the status and body.
    """
    command = (
        "bash",
        "-c",
        HTTP_CLIENT_SCRIPT,
        str(metrics_port(node)),
        f"{method} {path}",
    )
    result = node.lab.run(*node.lab.command_prefix(node.name), *command)
    head, _, text = result.stdout.partition("\n\n")
    return int(head.split()[1]), text
