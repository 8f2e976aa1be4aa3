"""node.py URL SERVER AGENT CONTAINERD: prints what pods cost a node. The last three arguments are pids.

The whole node is all of the machine but the server and this program. So it includes the shims, runc, the CNI plugins
and the containers themselves, but not the threads of the kernel.
"""

import os
import re
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from api import CORE, WAIT_SECONDS_MAX, Api, Object
from meter import cpu_seconds, machine_cpu_seconds, memory_rows, row, sleeps

COUNT = int(os.environ.get("COUNT", "110"))
JOB_PODS = COUNT * 200 // 110
# As many pods start at a time, as in a rolling update. With all at once, the delay would only measure the queue.
AT_ONCE = 4
# Agents go on working for a pod after it is Ready or gone.
AFTERMATH_SECONDS = 5
# The longest period of the work for a running pod, in both agents.
IDLE_SECONDS = 60
EMPTY_SECONDS = 20
EXEC_PODS, EXEC_SECONDS = 5, 20
RUNTIME_ROOT = "/var/lib/containerd" if os.environ["SIDE"] == "upstream" else "/var/lib/kontiki-containerd/root"
SANDBOXES = Path(RUNTIME_ROOT, "io.containerd.grpc.v1.cri/sandboxes")
HTTP = {"httpGet": {"port": 8080}, "timeoutSeconds": 5}
WEB = {
    "command": ["httpd", "-f", "-p", "8080", "-h", "/page"],
    "readinessProbe": HTTP,
    "livenessProbe": HTTP,
}

api = Api(sys.argv[1])
server, agent, containerd = map(int, sys.argv[2:])


def spec(container: Object) -> Object:
    """Besides the ConfigMap, admission gives each pod a token."""
    mounts = [{"name": "page", "mountPath": "/page"}]
    return {
        "runtimeClassName": "crun" if os.environ["SIDE"] == "crun" else None,
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "page", "configMap": {"name": "page"}}],
        "containers": [{"name": "main", "image": "busybox:1.36", "volumeMounts": mounts} | container],
    }


def start(prefix: str, count: int, container: Object) -> list[float]:
    """Returns the seconds from the creation of each pod until it was Ready."""
    created: dict[str, float] = {}
    for name in (f"{prefix}-{number}" for number in range(count)):
        api.wait(lambda: len(created.keys() - api.ready_at.keys()) < AT_ONCE)
        created[name] = time.monotonic()
        api.send("POST", f"{CORE}/pods", {"metadata": {"name": name}, "spec": spec(container)}).read()
    api.wait(lambda: created.keys() <= api.ready_at.keys())
    return [api.ready_at[name] - at for name, at in created.items()]


def delete_all() -> list[float]:
    """Returns the seconds until each pod was gone."""
    names, began = list(api.pods), time.monotonic()
    api.send("DELETE", f"{CORE}/pods").read()
    api.wait(lambda: not api.pods)
    return [api.gone_at[name] - began for name in names]


def wait_for_removal() -> float:
    """Returns the seconds until the runtime had no sandbox. The kubelet removes them once a minute."""
    began = time.monotonic()
    while any(SANDBOXES.iterdir()):
        assert time.monotonic() - began < WAIT_SECONDS_MAX, "sandboxes remain"
        time.sleep(0.5)
    return time.monotonic() - began


def cpu_times() -> dict[str, float]:
    whole = machine_cpu_seconds() - cpu_seconds(server) - cpu_seconds(os.getpid())
    return {"agent": cpu_seconds(agent), "whole node": whole}


@contextmanager
def cpu_rows(name: str, factor: float) -> Generator[None]:
    before = cpu_times()
    yield
    for part, after in cpu_times().items():
        row(f"{name}: {part}", (after - before[part]) * factor)


def delay_rows(name: str, seconds: list[float]) -> None:
    row(f"{name}, s: median", statistics.median(seconds))
    row(f"{name}, s: 99th percentile", statistics.quantiles(seconds, n=100, method="inclusive")[98])


def cri_calls() -> int:
    page = api.send("GET", f"/api/v1/nodes/{socket.gethostname()}/proxy/metrics").read().decode()
    return sum(map(int, re.findall(r"\nkubelet_runtime_operations_total\S+ (\d+)", page)))


def count_one_pod() -> None:
    """Counts what the start of a pod causes. strace slows it down, so the CRI calls are those of another pod."""
    before = cri_calls()
    start("counted", 1, WEB)
    time.sleep(AFTERMATH_SECONDS)
    row("start of one pod: CRI calls", cri_calls() - before)
    kinds = {"programs": "execve|execveat", "mounts": "mount|move_mount", "syncs": "fsync|fdatasync|syncfs"}
    calls = ",".join(kinds.values()).replace("|", ",")
    with subprocess.Popen(["strace", "-fqq", "-o", "calls", "-e", calls, "-p", f"{agent},{containerd}"]) as strace:
        time.sleep(1)
        start("traced", 1, WEB)
        strace.terminate()
    for kind, names in kinds.items():
        row(f"start of one pod: {kind}", len(re.findall(rf"(?m)^\d+ +({names})\(", Path("calls").read_text())))


def full_node() -> None:
    with cpu_rows("start of a pod, CPU-ms", 1000 / COUNT):
        delays = start("web", COUNT, WEB)
        time.sleep(AFTERMATH_SECONDS)
    delay_rows("creation until Ready", delays)
    time.sleep(3 * AFTERMATH_SECONDS)
    before = sleeps(agent)
    with cpu_rows("idle, percent of a core", 100 / IDLE_SECONDS):
        time.sleep(IDLE_SECONDS)
    wakes = sum(count - before.get(thread, 0) for thread, count in sleeps(agent).items())
    row("idle, wake-ups per second: agent", wakes / IDLE_SECONDS)
    memory_rows("agent", [agent])
    memory_rows("containerd", [containerd])
    shims = subprocess.run(["pgrep", "--runstates", "R,S", "containerd-shim"], check=True, capture_output=True).stdout
    memory_rows("shims", list(map(int, shims.split())))
    restarts = [status["restartCount"] for pod in api.pods.values() for status in pod["status"]["containerStatuses"]]
    assert restarts == [0] * COUNT, restarts


def deletion() -> None:
    """The second pair of rows has the same work on both sides. It leaves out what an empty node uses while it waits."""
    before = cpu_times()
    with cpu_rows("deletion until the object is gone, CPU-ms", 1000 / COUNT):
        delays = delete_all()
        time.sleep(AFTERMATH_SECONDS)
    waited = wait_for_removal()
    removed = cpu_times()
    time.sleep(EMPTY_SECONDS)
    for part, later in cpu_times().items():
        waiting = (later - removed[part]) * waited / EMPTY_SECONDS
        used = removed[part] - before[part] - waiting
        row(f"deletion until the sandbox is gone, CPU-ms: {part}", used * 1000 / COUNT)
    delay_rows("deletion of all pods until gone", delays)


def exec_probes() -> None:
    probe = {"exec": {"command": ["true"]}, "periodSeconds": 1, "timeoutSeconds": 5}
    start("exec", EXEC_PODS, {"command": ["sleep", "9999"], "readinessProbe": probe})
    time.sleep(AFTERMATH_SECONDS)
    with cpu_rows("exec probe, CPU-ms", 1000 / EXEC_PODS / EXEC_SECONDS):
        time.sleep(EXEC_SECONDS)
    delete_all()
    wait_for_removal()


def job() -> None:
    template = {"spec": spec({"command": ["true"]}) | {"restartPolicy": "Never"}}
    body = {"metadata": {"name": "short"}, "spec": {"completions": JOB_PODS, "parallelism": 10, "template": template}}
    with cpu_rows("short pod of a Job, CPU-ms", 1000 / JOB_PODS):
        began = time.monotonic()
        api.send("POST", "/apis/batch/v1/namespaces/default/jobs", body).read()
        api.wait(lambda: sum(pod["status"]["phase"] == "Succeeded" for pod in api.pods.values()) == JOB_PODS)
        row(f"Job of {JOB_PODS} pods, s", time.monotonic() - began)
        time.sleep(AFTERMATH_SECONDS)


api.send("POST", f"{CORE}/configmaps", {"metadata": {"name": "page"}, "data": {"index.html": "ok"}}).read()
# The first pod also creates the bridge and reads the programs from the disk.
start("first", 1, WEB)
time.sleep(AFTERMATH_SECONDS)
memory_rows("agent with one pod", [agent])
count_one_pod()
delete_all()
full_node()
deletion()
exec_probes()
job()
