"""A `kontiki server` without a node, with scheduled backups, and the clients of its API and its command line."""

import atexit
import base64
import contextlib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import tempfile
import threading
import time

import cluster
import wait

FLAGS = (
    '--no-agent --no-audit --port=0 --peer-port=0 --bind=127.0.0.1 --advertise-address=127.0.0.1 '
    # The simulated node then needs no heartbeat, which would write while the judge waits for rest.
    '--node-monitor-grace-period=24h'
)
# Only a server that hangs reaches this limit.
SECONDS_MAX = 180
# The servers that run, and the lock for starting one.
SERVERS, STARTING = set(), threading.Lock()


class Fault(Exception):
    """The product has done something wrong. `kind` names the check, and the summary counts by it."""

    def __init__(self, kind, text):
        super().__init__(f'{kind}: {text}')
        self.kind = kind


@atexit.register
def stop_servers():
    # The lock is never released, so that no other thread starts a server after this.
    STARTING.acquire()
    for server in list(SERVERS):
        server.stop()


class Server:
    def __init__(self):
        with STARTING:
            self.folder = tempfile.mkdtemp(prefix='kontiki-histories-')
            self.kubeconfig, self.connection = f'{self.folder}/kubeconfig', None
            files = ['--data-dir', f'{self.folder}/data', '--kubeconfig', self.kubeconfig]
            with open(f'{self.folder}/log', 'wb') as log:
                command = [cluster.program(), 'server', *FLAGS.split(), *files]
                self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            SERVERS.add(self)
        wait.until(lambda: os.path.exists(self.kubeconfig) or self.process.poll() is not None, SECONDS_MAX, self.log)
        assert self.process.poll() is None, f'the server has exited:\n{self.log()}'
        self.connect()
        # A restore reads the archive since the last backup, so frequent backups make it cheaper.
        code, _, errors = self.run(
            'backup', 'schedule', f'{self.folder}/backups', '--every=10s', '--volumes-every=never'
        )
        assert code == 0, errors
        wait.until(self.has_backup, SECONDS_MAX, self.log)

    def stop(self):
        self.process.kill()
        self.process.wait()
        SERVERS.discard(self)
        if self.connection:
            self.connection.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def log(self):
        with open(f'{self.folder}/log', 'rb') as log:
            return cluster.tail(log)

    def has_backup(self):
        backups = f'{self.folder}/backups'
        return os.path.isdir(backups) and any(name.endswith('.json') for name in os.listdir(backups))

    def connect(self):
        with open(self.kubeconfig) as file:
            fields = dict(re.findall(r'([\w-]+): "?([^"\s]+)', file.read()))
        pem = {name: base64.b64decode(text).decode() for name, text in fields.items() if name.endswith('-data')}
        with open(f'{self.folder}/client.pem', 'w') as file:
            file.write(pem['client-certificate-data'] + pem['client-key-data'])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=pem['certificate-authority-data'])
        context.load_cert_chain(f'{self.folder}/client.pem')
        host, port = fields['server'].removeprefix('https://').split(':')
        plain = socket.create_connection((host, int(port)), SECONDS_MAX)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connection = context.wrap_socket(plain, server_hostname=host)
        self.reader, self.used = self.connection.makefile('rb'), time.monotonic()

    def send(self, method, path, body=None):
        """Returns the status and the JSON of a response. http.client would need a fifth of the CPU time of a seed."""
        # The server closes idle connections.
        if time.monotonic() - self.used > 10:
            self.connection.close()
            self.connect()
        content = b'' if body is None else json.dumps(body).encode()
        media = 'application/merge-patch+json' if method == 'PATCH' else 'application/json'
        head = f'{method} {path} HTTP/1.1\r\nHost: kontiki\r\nUser-Agent: histories\r\nContent-Type: {media}\r\n'
        self.connection.sendall(f'{head}Content-Length: {len(content)}\r\n\r\n'.encode() + content)
        status = self.reader.readline()
        if not status:
            raise Fault('server', f'{method} {path} got no response\n{self.log()}')
        length = None
        while line := self.reader.readline().strip():
            if line.lower().startswith(b'content-length:'):
                length = int(line[15:])
        text = self.read_chunks() if length is None else self.reader.read(length)
        self.used = time.monotonic()
        return int(status.split()[1]), json.loads(text) if text.startswith(b'{') else {'message': text.decode()}

    def read_chunks(self):
        chunks = []
        while size := int(self.reader.readline(), 16):
            chunks.append(self.reader.read(size + 2)[:-2])
        self.reader.readline()
        return b''.join(chunks)

    def must(self, method, path, body=None):
        status, answer = self.send(method, path, body)
        if status >= 300:
            raise Fault('request', f'{method} {path}: {status} {answer.get("message")}')
        return answer

    def run(self, *words):
        """Runs a command of kontiki, and returns its exit code, its output and its errors."""
        command = [cluster.program(), *words, '--kubeconfig', self.kubeconfig]
        ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=SECONDS_MAX)
        return ended.returncode, ended.stdout, ended.stderr

    def rest(self):
        """Waits until every thread of the server sleeps. Unlike a pause, this holds on a loaded machine too."""
        pause, end = 0.002, time.monotonic() + SECONDS_MAX
        while self.is_busy():
            if time.monotonic() > end:
                raise Fault('unsettled', 'the server never rests')
            time.sleep(pause)
            pause = min(pause * 1.5, 0.05)

    def is_busy(self):
        tasks = f'/proc/{self.process.pid}/task'
        for task in os.listdir(tasks):
            # The thread may have ended.
            with (
                contextlib.suppress(FileNotFoundError, ProcessLookupError),
                open(f'{tasks}/{task}/stat', 'rb', 0) as file,
            ):
                if file.read(64).rpartition(b') ')[2][:1] in (b'R', b'D'):
                    return True
        return False
