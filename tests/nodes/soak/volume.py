"""A volume that lasts for the whole run. The schedule backs it up, and each round moves it to another node and back."""

from __future__ import annotations

from churn import Round, pod
from hosts import HOSTS, SERVERS, Cluster, until

NAMESPACE, CLAIM, HOME = "kube-public", "data-ledger-0", "agent-1"
# Each start adds a line, and replaces a file.
WRITES = """trap exit TERM; cat /proc/sys/kernel/random/uuid >>/data/index.html
head -c 65536 /dev/urandom >/data/changing; httpd -f -p 8080 -h /data & wait"""


class Ledger:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.moves = cluster, 0
        self.lines: list[str] = []
        labels = {"app": "ledger"}
        mounted = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
        template = {"metadata": {"labels": labels}, "spec": pod([WRITES], mounted, securityContext={"runAsUser": 1000})}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
        claims = [{"metadata": {"name": "data"}, "spec": claim}]
        spec = {"selector": {"matchLabels": labels}, "template": template, "volumeClaimTemplates": claims}
        Round(cluster, 0).apply("StatefulSet", NAMESPACE, "ledger", spec=spec)
        self.check()
        cluster.claims.add(
            cluster.get(f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/{CLAIM}")["metadata"]["uid"]
        )
        if self.node() != HOME:
            self.move(HOME)

    def node(self) -> str:
        return self.cluster.get(f"/api/v1/namespaces/{NAMESPACE}/pods/ledger-0")["spec"]["nodeName"]

    def check(self) -> None:
        """Waits for the line of a new pod. All earlier lines must precede it."""

        def longer() -> list[str] | None:
            status, text = self.cluster.send("GET", f"/api/v1/namespaces/{NAMESPACE}/pods/ledger-0:8080/proxy/")
            return text.split() if status == 200 and text.split() != self.lines else None

        lines = until("the pod of the lasting volume has written", longer)
        assert lines[: len(self.lines)] == self.lines, f"{self.lines} have become {lines}"
        self.lines = lines

    def move(self, node: str) -> None:
        access = ["--server", f"https://{SERVERS['server-0']}:6443", "--kubeconfig", self.cluster.folder / "kubeconfig"]
        self.cluster.command("volume", "move", "--quiet", "--namespace", NAMESPACE, CLAIM, "--to", node, *access)
        self.check()
        assert self.node() == node, f"the pod is not on {node}"
        self.moves += 1

    def travel(self, number: int) -> None:
        """It returns, so that each sample finds the same pods on each node."""
        others = [host for host in HOSTS if host != HOME]
        self.move(others[number % len(others)])
        self.move(HOME)
