"""A local cluster whose Kontiki processes have a date that the test moves forward. Their timers are not faked."""

import base64
import contextlib
import ctypes
import http.client
import json
import os
import re
import ssl
import subprocess
import time
from pathlib import Path

import wait

SERVERS = {f"server-{number}": f"172.30.0.{1 + number}" for number in range(3)}
HOSTS = SERVERS | {f"agent-{number}": f"172.30.0.{101 + number}" for number in range(2)}
# X509_V_FLAG_NO_CHECK_TIME of OpenSSL: this program has the date of the machine.
NO_CHECK_TIME = 0x200000
PATIENCE = 300


def until(what, holds):
    """Returns the first true result of a function. An error of a connection counts as a false one."""
    error = None

    def attempt():
        nonlocal error
        try:
            return holds()
        except (OSError, http.client.HTTPException) as failure:
            error = failure

    return wait.until(attempt, PATIENCE, lambda: f"{what}; last error: {error}", pause=0.5)


@contextlib.contextmanager
def faketime(clock):
    """Yields the variables with which a process reads its date from a file."""
    variables = {"LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")))}
    variables |= dict.fromkeys(["FAKETIME_CACHE_DURATION", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"], "1")
    # The first process with the library creates a semaphore that all later ones need, and removes it at its end.
    script = ["bash", "-c", "echo $FAKETIME_SHARED; read"]
    with subprocess.Popen(script, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as first:
        yield variables | {"FAKETIME_SHARED": first.stdout.readline().strip(), "FAKETIME_TIMESTAMP_FILE": str(clock)}


class Cluster:
    def __init__(self, program, home):
        self.program, self.home, self.name = program, home, f"soak-{os.getpid()}"
        self.folder = home / "kontiki" / self.name
        self.environment = os.environ | {"XDG_DATA_HOME": str(home)}
        self.environment |= {"KONTIKI_AUDIT_LOG_MAXSIZE": "1", "KONTIKI_AUDIT_LOG_MAXBACKUP": "2"}
        self.days, self.calls = 0, 0
        self.connections, self.tls = {}, None
        # The uids, which are in the paths of their images.
        self.claims = set()

    def command(self, *words):
        subprocess.run([self.program, *words], env=self.environment, check=True, stdout=subprocess.DEVNULL)

    @contextlib.contextmanager
    def running(self, image):
        """Creates the cluster, and deletes it afterwards. Only the second start has the faked date."""
        with open("/proc/self/ns/net") as machine, faketime(self.folder / "clock") as dated:
            try:
                self.command("local", "create", self.name, "--offline", "--servers=3", "--agents=2", "--image", image)
                self.command("local", "stop", self.name)
                self.advance(0)
                self.environment |= dated
                self.command("local", "start", self.name)
                yield
            finally:
                enter(machine)
                self.environment.pop("LD_PRELOAD", None)
                self.command("local", "delete", self.name)

    def enter(self):
        """Moves this program into the network of the hosts."""
        with open(f"/run/netns/kontiki-{self.name}") as network:
            enter(network)

    def advance(self, days):
        """Moves the date, and takes the administrator's present certificate for new connections."""
        self.days += days
        (self.folder / "clock.new").write_text(f"+{self.days}d\n")
        (self.folder / "clock.new").rename(self.folder / "clock")
        parts = re.findall(r"-data: (\S+)", (self.folder / "kubeconfig").read_text())
        authority, *own = (base64.b64decode(part).decode() for part in parts)
        (self.home / "admin.pem").write_text("\n".join(own))
        self.tls = ssl.create_default_context(cadata=authority)
        self.tls.verify_flags = NO_CHECK_TIME
        self.tls.load_cert_chain(self.home / "admin.pem")
        while self.connections:
            self.connections.popitem()[1].close()
        # Each process reads the date once a second.
        time.sleep(2)

    def pid(self, host):
        return int((self.folder / host / "kontiki.pid").read_text())

    def connect(self, server):
        return http.client.HTTPSConnection(SERVERS[server], 6443, context=self.tls, timeout=60)

    def metrics(self, server, component="kube-apiserver"):
        with contextlib.closing(self.connect(server)) as connection:
            connection.request("GET", f"/metrics?component={component}")
            return connection.getresponse().read().decode()

    def hand_over(self, to):
        """Transfers the leadership until one of these servers has it."""

        def attempt():
            leader = next((one for one in SERVERS if "\nkontiki_raft_is_leader 1" in self.metrics(one)), None)
            if leader and leader not in to:
                flags = ["--server", f"https://{SERVERS[leader]}:6443", "--data-dir", self.folder / leader]
                with contextlib.suppress(subprocess.CalledProcessError):
                    self.command("member", "transfer-leader", "--quiet", *flags)
            return leader in to

        until(f"one of {to} leads", attempt)

    def send(self, method, path, body=None):
        """Returns status and text. Takes the servers in turn, and repeats what a client would repeat."""

        def attempt():
            self.calls += 1
            server = list(SERVERS)[self.calls % len(SERVERS)]
            connection = self.connections.pop(server, None) or self.connect(server)
            kind = "apply-patch+yaml" if method == "PATCH" else "json"
            connection.request(method, path, body and json.dumps(body), {"Content-Type": f"application/{kind}"})
            response = connection.getresponse()
            text = response.read().decode()
            self.connections[server] = connection
            if response.status >= 429:
                raise http.client.HTTPException(text)
            return response.status, text

        return until(f"{method} {path}", attempt)

    def must(self, method, path, body=None):
        status, text = self.send(method, path, body)
        assert status < 300 or (method, status) == ("DELETE", 404), f"{method} {path}: {status} {text}"
        return text

    def get(self, path):
        return json.loads(self.must("GET", path))


def enter(network):
    assert ctypes.CDLL(None).setns(network.fileno(), 0) == 0, f"cannot enter {network.name}"
