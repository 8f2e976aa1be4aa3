"""What a cluster uses. A sample maps each quantity and host to a number. The name of a size ends with `KiB`."""

import os
import re
import subprocess
import time
from collections import Counter
from pathlib import Path

from hosts import HOSTS, SERVERS

# The folders of a host that are measured by themselves. The rest counts as `other`.
FOLDERS = {
    "server/raft": "raft",
    "server/snapshots": "snapshots",
    "server/history": "history",
    "server/audit": "audit",
    "log/pods": "pod logs",
    "kubelet": "kubelet",
    "containerd": "containerd",
    "run": "containerd",
    "root": "root",
    "volumes": "backup of a volume",
    "log": "host logs",
    "kontiki.log": "host logs",
    "kontiki.log.1": "host logs",
}
# The data that a node has set aside expires after a minute, so a sample finds up to three such folders by chance.
# They count only if they are still there after this time.
SET_ASIDE = re.compile(r".*?/\.(deleted|retired)\.[^/]+/")
SET_ASIDE_SECONDS = 180
first_seen: dict[Path, float] = {}


def lines(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()


def of_process(pid):
    status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text()))
    # The other resident pages are those of the program, which the kernel loads and drops as it likes.
    memory = int(status["RssAnon"]) + int(status["VmSwap"])
    return {"memory KiB": memory, "threads": int(status["Threads"]), "open files": len(os.listdir(f"/proc/{pid}/fd"))}


def is_expiring(top: Path, path: str) -> bool:
    """Whether a file belongs to data that was set aside a short time ago."""
    folder = SET_ASIDE.match(path)
    if not folder:
        return False
    now = time.monotonic()
    return now - first_seen.setdefault(top / folder[0], now) < SET_ASIDE_SECONDS


def of_files(top, rest):
    found = Counter()
    # It fails if a file is removed meanwhile, and lists the others.
    listed = subprocess.run(["find", top, "-xdev", "-printf", r"%k %P/\n"], capture_output=True, text=True).stdout
    for size, path in (line.split(" ", 1) for line in listed.splitlines()):
        if is_expiring(top, path):
            continue
        name = next((name for folder, name in FOLDERS.items() if path.startswith(f"{folder}/")), rest)
        found.update({f"{name} KiB": int(size), f"{name} files": 1})
    return found


def loop_devices(cluster):
    """Counts the loop devices of the machine that have an image of a present or former claim of the cluster."""
    files = lines("losetup", "--list", "--noheadings", "--output", "BACK-FILE")
    return sum(any(uid in file for uid in cluster.claims) for file in files)


def snapshots(cluster):
    return len(list(cluster.folder.glob("backups/volumes/*/snapshots/*")))


def of_backups(cluster):
    """The backups of a volume expire by a timer of a day, so only their mean size must not grow."""
    found = of_files(cluster.folder / "backups", "backups")
    del found["backup of a volume files"]
    found["backup of a volume KiB"] //= max(1, snapshots(cluster))
    return found


def of_host(cluster, host):
    pid, folder = cluster.pid(host), cluster.folder / host
    network = ["nsenter", "--net", f"--target={pid}"]
    runtime = ["ctr", "--address", folder / "containerd.sock", "--namespace", "k8s.io"]
    # cgroup v2 has one hierarchy, and v1 has one for each controller.
    own = f"kontiki/{cluster.name}/{host}"
    cgroups = [top for pattern in [own, f"*/{own}"] for top in Path("/sys/fs/cgroup").glob(pattern)]
    node = f"/api/v1/nodes/{host}/proxy/metrics"
    metrics = "".join(cluster.must("GET", node + page) for page in ["", "/probes"])
    virtual_servers = Path(f"/proc/{pid}/net/ip_vs")
    rules = lines(*network, "nft", "list", "ruleset")
    rules += virtual_servers.read_text().splitlines() if virtual_servers.exists() else []
    return {
        **of_process(pid),
        "tasks": int(re.findall(r"^go_goroutines (\d+)", metrics, re.MULTILINE)[0]),
        "series of the node": metrics.count("\n"),
        "processes": sum(name.isdigit() for name in os.listdir(f"/proc/{pid}/root/proc")),
        "mounts": Path(f"/proc/{pid}/mountinfo").read_text().count("\n"),
        "cgroups": sum(1 for top in cgroups for _ in os.walk(top)),
        "network rules": len(rules),
        "interfaces": Path(f"/proc/{pid}/net/dev").read_text().count(":"),
        "conntrack entries": int(lines(*network, "conntrack", "--count")[0]),
        "images": len(lines(*runtime, "images", "list", "--quiet")),
        "containers": len(lines(*runtime, "containers", "list", "--quiet")),
        **of_files(folder, "other"),
    }


def records_of_moves(cluster):
    """Each stays for a day of real time, which the date of the cluster does not shorten."""
    selector = "labelSelector=kontiki.local/volume-operation"
    return len(cluster.get(f"/api/v1/namespaces/kube-system/configmaps?{selector}")["items"])


def of_server(cluster, host):
    components = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy"]
    metrics = "".join(cluster.metrics(host, component) for component in components)
    objects = re.findall(r"^apiserver_storage_objects\S* (\d+)", metrics, re.MULTILINE)
    others = sum(map(int, objects)) - records_of_moves(cluster)
    return {"series of the server": metrics.count("\n"), "objects": others}


def sample(cluster):
    found = {host: of_host(cluster, host) | (of_server(cluster, host) if host in SERVERS else {}) for host in HOSTS}
    # These follow the connections of the agents, which may move to another server.
    moving = ["tasks", "open files", "conntrack entries"]
    found["servers"] = {quantity: sum(found[host].pop(quantity) for host in SERVERS) for quantity in moving}
    found["balancer"] = of_process(int((cluster.folder / "balancer.pid").read_text()))
    found["shared"] = {**of_backups(cluster), "loop devices": loop_devices(cluster)}
    return {(quantity, host): value for host, values in found.items() for quantity, value in values.items()}
