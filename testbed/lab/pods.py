"""
Run the container of deploy/kubernetes.yaml the way Kubernetes would, but without it.

Each pod has its own network namespace and runs as PID 1. Its arguments, environment and
probes come from the manifest. The Service's name is in the pod's own /etc/hosts, so a
test controls what each pod's resolver returns.
"""

import json
import os
import re
import signal
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

import yaml

from gossipchat.cluster.wire.keyring import format_key
from testbed.lab.api import JsonClient
from testbed.lab.lab_process import LabProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.output import Row
from testbed.network.namespaces import connect_in

MANIFEST = Path(__file__).parents[2] / "deploy" / "kubernetes.yaml"
SERVICE, STATEFUL_SET = yaml.safe_load_all(MANIFEST.read_text(encoding="utf-8"))
POD_SPEC = STATEFUL_SET["spec"]["template"]["spec"]
(CONTAINER,) = POD_SPEC["containers"]

NODE_COMMAND = ("gossipchat", *CONTAINER["args"])

MOUNT_AND_RUN = (
    'mount --bind "$0/hosts" /etc/hosts'
    ' && mount --bind -o ro "$0/key" "$0/key" && exec "$@"'
)


class Pod(LabProcess):
    """
    A pod, which gets the volumes of any earlier pod with the same name.

    Args:
        lab: The lab to run in.
        pod_name: The pod's name.
        command: The container's command, in the manifest's syntax.
        namespace: The Kubernetes namespace.
        address_of: A deleted pod whose address to reuse. The default is a new address.
    """

    def __init__(
        self,
        lab: NamespaceLab,
        pod_name: str,
        command: Sequence[str] = NODE_COMMAND,
        *,
        namespace: str = "production",
        address_of: "Pod | None" = None,
    ) -> None:
        host_name = address_of.name if address_of else f"host-{len(lab.network.hosts)}"
        super().__init__(lab, host_name, f"{pod_name}.log")
        self.pod_name = pod_name
        self.host = lab.network_host(host_name)
        self.host.plug_in()
        self._command = command
        self._namespace = namespace
        self._root = lab.home / pod_name
        self._create_volumes()
        self._environment = {
            variable["name"]: self._value_of(variable) for variable in CONTAINER["env"]
        }
        self.resolve_service_to([])

    def command(self) -> tuple[str, ...]:
        variables = [f"{name}={value}" for name, value in self._environment.items()]
        return (
            *("unshare", "--mount", "--pid", "--kill-child"),
            *("sh", "-c", MOUNT_AND_RUN, str(self._root)),
            *("env", "RESOLV_MULTI=on", *variables),
            *map(self._expand, self._command),
        )

    def resolve_service_to(self, pods: Sequence["Pod"]) -> None:
        """Set the addresses that this pod gets when it looks up the Service."""
        name = f"{SERVICE['metadata']['name']}.{self._namespace}.svc.cluster.local"
        lines = [f"{pod.host.ip_address} {name}\n" for pod in pods]
        (self._root / "hosts").write_text("".join(lines), encoding="ascii")

    def signal(self, number: signal.Signals) -> None:
        """Signal the container's PID 1, which is the child of ``unshare``."""
        os.kill(int(self.lab.run("pgrep", "-P", str(self.pid)).stdout), number)

    def delete(self) -> int:
        """Send SIGTERM, wait for the exit status, and take the pod's address away."""
        status = self.stop()
        self.host.unplug()
        return status

    def is_ready(self) -> bool:
        """Return whether all of the manifest's probes succeed."""
        self.check_running()
        probes = ("startupProbe", "livenessProbe", "readinessProbe")
        return all(self._passes(CONTAINER[probe]) for probe in probes)

    def client(self) -> JsonClient:
        """Connect to the node, as a command would under ``kubectl exec``."""
        return JsonClient(Path(self._environment["GOSSIPCHAT_DATA"]))

    def status(self) -> Row:
        with self.client() as client:
            return client.request("status")

    def _passes(self, probe: Row) -> bool:
        ports = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
        port = ports[probe["httpGet"]["port"]]
        timeout = probe.get("timeoutSeconds", 1)
        address = self.host.ip_address
        with closing(HTTPConnection(address, port)) as connection:
            try:
                connection.sock = connect_in(self.host.name, port, timeout, address)
                connection.request("GET", probe["httpGet"]["path"])
                return connection.getresponse().status == HTTPStatus.OK
            except OSError:
                return False

    def _create_volumes(self) -> None:
        for mount in CONTAINER["volumeMounts"]:
            volume = self._root / mount["name"]
            volume.mkdir(parents=True, exist_ok=True)
            volume.chmod(0o2777)  # This is the mode of an emptyDir with an fsGroup.
        keyring = self._root / "key" / "keyring.json"
        keyring.write_text(json.dumps([format_key(bytes(32))]), encoding="ascii")

    def _value_of(self, variable: Row) -> str:
        if "value" in variable:
            return self._expand(variable["value"])
        fields = {
            "metadata.name": self.pod_name,
            "metadata.namespace": self._namespace,
            "status.podIP": self.host.ip_address,
        }
        return fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]

    def _expand(self, text: str) -> str:
        """Substitute ``$(VARIABLE)``, and translate a path in a volume."""
        for mount in CONTAINER["volumeMounts"]:
            # The source tree may itself be in /tmp.
            if mount["name"] != "tmp":
                volume = self._root / mount["name"]
                text = re.sub(rf"(^|=){mount['mountPath']}/", rf"\1{volume}/", text)
        return re.sub(r"\$\((\w+)\)", lambda match: self._environment[match[1]], text)
