"""Three servers on hosts of their own, and their clients. A client runs on the host of the server that it asks."""

import base64
import concurrent.futures
import ctypes
import http.client
import json
import os
import re
import shutil
import socket
import ssl
import subprocess

import cluster
import wait

CLONE_NEWNET = 0x40000000
PORT = 6443
# Only a server that hangs reaches this limit.
SECONDS_MAX = 120
CONFIGMAPS = '/api/v1/namespaces/default/configmaps'


class Identity:
    """What a client shows: a certificate with its key in a file, a token, or nothing."""

    def __init__(self, pem_file=None, token=None):
        self.headers = {'Authorization': f'Bearer {token}'} if token else {}
        # The CA changes, and the test is about the clients.
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.check_hostname = False
        self.context.verify_mode = ssl.CERT_NONE
        if pem_file:
            self.context.load_cert_chain(pem_file)


def pem_of(kubeconfig):
    """The certificate and the key in the text of a kubeconfig."""
    fields = dict(re.findall(r'(client-\w+-data): "?([^"\s]+)', kubeconfig))
    return ''.join(base64.b64decode(fields[f'client-{part}-data']).decode() for part in ('certificate', 'key'))


class Host:
    """A network namespace with an address on the interface eth0."""

    def __init__(self, text):
        self.address, self.namespace = text.split('=')
        # A socket belongs to the namespace of the thread that creates it.
        self.thread = concurrent.futures.ThreadPoolExecutor(1, initializer=self.enter)

    def enter(self):
        with open(self.namespace) as file:
            assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0, f'cannot enter {self.namespace}'

    def connect(self):
        return self.thread.submit(socket.create_connection, ('127.0.0.1', PORT), SECONDS_MAX).result()

    def command(self, *words):
        return ['nsenter', f'--net={self.namespace}', *words]

    def set_cable(self, state):
        subprocess.run(self.command('ip', 'link', 'set', 'eth0', state), check=True)


class Server:
    def __init__(self, name, host, folder):
        self.name = name
        self.host = host
        self.folder = folder
        self.data = f'{folder}/{name}'
        self.kubeconfig = f'{self.data}.kubeconfig'
        self.url = f'https://{host.address}:{PORT}'
        self.process = None

    def start(self, first=None):
        """With `first`, it joins that server."""
        flags = ['--no-agent', '--no-audit', '--advertise-address', self.host.address]
        flags += ['--data-dir', self.data, '--kubeconfig', self.kubeconfig]
        if first:
            flags += ['--join', first.url, '--token-file', f'{first.data}/server/join-token']
        with open(f'{self.data}.log', 'ab') as log:
            command = self.host.command(cluster.program(), 'server', *flags)
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def lose_disk(self):
        self.kill()
        shutil.rmtree(self.data)
        os.remove(self.kubeconfig)

    def log(self):
        with open(f'{self.data}.log', 'rb') as log:
            return f'the log of {self.name}:\n{cluster.tail(log)}'

    def begin(self, identity, method, path, body=None, headers=None):
        """Returns the response with its unread body, or None if the connection fails."""
        connection = http.client.HTTPConnection('kontiki')
        headers = {'Content-Type': 'application/json', **identity.headers, **(headers or {})}
        try:
            connection.sock = identity.context.wrap_socket(self.host.connect())
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            return connection.getresponse()
        except (OSError, http.client.HTTPException):
            return None

    def send(self, *request, **options):
        """Returns the JSON of a successful response, or else None."""
        response = self.begin(*request, **options)
        try:
            return json.load(response) if response and response.status < 300 else None
        except (OSError, http.client.HTTPException):
            return None

    def must(self, *request, **options):
        """Repeats a request until it succeeds."""
        # A response may be an empty object.
        def attempt():
            answer = self.send(*request, **options)
            return answer is not None and [answer]

        return wait.until(attempt, SECONDS_MAX, lambda: f'{request[1:3]} succeeds\n{self.log()}')[0]

    def administrator(self):
        """Waits until the server has caught up and accepts its own kubeconfig. Returns its PEM and its identity."""

        def attempt():
            if not os.path.exists(self.kubeconfig):
                return None
            with open(self.kubeconfig) as file:
                pem = pem_of(file.read())
            with open(f'{self.data}.pem', 'w') as file:
                file.write(pem)
            identity = Identity(f'{self.data}.pem')
            return self.send(identity, 'GET', f'{CONFIGMAPS}?limit=1') and (pem, identity)

        return wait.until(attempt, SECONDS_MAX, lambda: f'the administrator gets in\n{self.log()}', pause=0.25)

    def run(self, *words):
        command = self.host.command(cluster.program(), *words)
        options = {'stdin': subprocess.DEVNULL, 'capture_output': True, 'text': True, 'timeout': 3 * SECONDS_MAX}
        return subprocess.run(command, cwd=self.folder, **options)

    def as_administrator(self, *words):
        self.administrator()
        return self.run(*words, '--kubeconfig', self.kubeconfig)

    def as_root(self, *words):
        """Runs a command with the files of the server, and returns its output. It must succeed."""
        return succeeded(self.run(*words, '--data-dir', self.data))


def succeeded(ended):
    assert ended.returncode == 0, f'{" ".join(ended.args[3:])} has ended with {ended.returncode}: {ended.stderr}'
    return ended.stdout
