"""Sends requests, and answers them on every host. One thread does both, so a slow machine causes no timeout."""

import contextlib
import errno
import itertools
import select
import socket
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from generator import FIRST_BACKEND_PORT, PROGRAM_PORT, RESERVED, SERVICES, UNNAMED_PORT
from network import ADDRESSES, HOSTS, NAME_OF_ADDRESS, Network, address, owner

# A request has no answer if nothing at all happens for this time.
SILENCE_SECONDS = 0.15
RESET_ON_CLOSE = struct.pack('ii', 1, 0)
# IPVS confuses two connections from one port to one backend (docs/decisions/0005-ipvs.md), so none is used again soon.
SOURCE_PORTS = range(33000, 65000)


class Probe(NamedTuple):
    sender: str
    protocol: str
    to: str
    port: int

    def __str__(self) -> str:
        return f'{self.sender} to {self.protocol} {self.port} of {self.to}'


class Outcome(NamedTuple):
    # The host that has answered, or 'refused', 'silence' or the name of another error.
    host: str
    port: int = 0
    # The host whose address the answering one has seen.
    source: str = ''

    def __str__(self) -> str:
        return f'{self.host}:{self.port} sees {self.source}' if self.port else self.host


SILENCE = Outcome('silence')


class Request:
    def __init__(self, probe: Probe, client: socket.socket) -> None:
        self.probe = probe
        self.client = client
        self.outcome = SILENCE


class Packets:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.poll = select.epoll()
        self.readers: dict[int, Callable[[], None]] = {}
        self.source_ports = itertools.cycle(SOURCE_PORTS)
        self.count = 0

        ports = [PROGRAM_PORT, UNNAMED_PORT, *range(FIRST_BACKEND_PORT, FIRST_BACKEND_PORT + SERVICES + 1)]
        for host in HOSTS:
            with network.inside(host):
                for protocol, port in (*RESERVED, *itertools.product(('TCP', 'UDP'), ports)):
                    self.listen(host, protocol, port)

    def ask(self, family: str, probes: Sequence[Probe]) -> list[Outcome]:
        requests = self.open(family, probes)
        for request in requests:
            request.client.close()
        return [request.outcome for request in requests]

    def open(self, family: str, probes: Sequence[Probe]) -> list[Request]:
        """Sends each probe from a new port. The caller closes the sockets."""
        requests = []
        for sender, own in itertools.groupby(probes, key=lambda probe: probe.sender):
            with self.network.inside(sender):
                requests += [Request(probe, self.new_client(family, probe.protocol)) for probe in own]

        for request in requests:
            code = request.client.connect_ex((address(request.probe.to, family), request.probe.port))
            if code in (0, errno.EINPROGRESS):
                # A server of TCP speaks first.
                self.begin(request, has_message=request.probe.protocol == 'UDP')
            else:
                request.outcome = failure(code)

        self.finish(requests)
        return requests

    def ask_again(self, requests: Sequence[Request]) -> None:
        for request in requests:
            self.begin(request, has_message=True)
        self.finish(requests)

    def new_client(self, family: str, protocol: str) -> socket.socket:
        kind = socket.SOCK_STREAM if protocol == 'TCP' else socket.SOCK_DGRAM
        client = socket.socket(socket.AF_INET if family == 'IPv4' else socket.AF_INET6, kind | socket.SOCK_NONBLOCK)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        # If the port is in use, the kernel chooses one.
        with contextlib.suppress(OSError):
            client.bind(('', next(self.source_ports)))
        return client

    def begin(self, request: Request, has_message: bool) -> None:
        self.count += 1
        request.outcome = SILENCE
        if has_message:
            # The receiving tells a rule that drops from one that rejects.
            with contextlib.suppress(OSError):
                request.client.send(b'?')

        self.watch(request.client, partial(self.receive, request))
        self.dispatch(timeout=0)

    def finish(self, requests: Sequence[Request]) -> None:
        while self.dispatch(timeout=0):
            pass

        waiting = [request for request in requests if request.outcome is SILENCE]
        while waiting and self.dispatch(SILENCE_SECONDS):
            waiting = [request for request in waiting if request.outcome is SILENCE]
        for request in waiting:
            self.forget(request.client)
            request.outcome = pending_error(request.client)

    def receive(self, request: Request) -> None:
        self.forget(request.client)
        try:
            host, port, source = request.client.recv(100).decode().split()
        except BlockingIOError:
            request.outcome = pending_error(request.client)
        except OSError as error:
            request.outcome = failure(error.errno or 0)
        except ValueError:
            request.outcome = Outcome('closed')
        else:
            seen = owner(NAME_OF_ADDRESS.get(source.removeprefix('::ffff:'), source))
            # A host that has the destination on a device also sends from it.
            is_own = host == request.probe.sender and seen == owner(request.probe.to)
            request.outcome = Outcome(host, int(port), host if is_own else seen)

    def listen(self, host: str, protocol: str, port: int) -> None:
        if protocol == 'TCP':
            server = socket.create_server(('::', port), family=socket.AF_INET6, dualstack_ipv6=True)
            self.watch(server, partial(self.accept, server, f'{host} {port}'))
            return

        # A reply must come from the address of its request.
        for name in (name for name in ADDRESSES if owner(name) in (host, 'loopback')):
            for family, text in zip((socket.AF_INET, socket.AF_INET6), ADDRESSES[name], strict=True):
                server = socket.socket(family, socket.SOCK_DGRAM)
                server.bind((text, port))
                self.watch(server, partial(answer_datagram, server, f'{host} {port}'))

    def accept(self, server: socket.socket, name: str) -> None:
        connection, peer = server.accept()
        reply = f'{name} {peer[0]}'.encode()
        self.watch(connection, partial(self.answer_stream, connection, reply))
        with contextlib.suppress(OSError):
            connection.send(reply)

    def answer_stream(self, connection: socket.socket, reply: bytes) -> None:
        with contextlib.suppress(OSError):
            if connection.recv(100):
                connection.send(reply)
                return
        self.forget(connection)
        connection.close()

    def watch(self, watched: socket.socket, reader: Callable[[], None]) -> None:
        self.readers[watched.fileno()] = reader
        self.poll.register(watched, select.EPOLLIN)

    def forget(self, watched: socket.socket) -> None:
        self.poll.unregister(watched)
        del self.readers[watched.fileno()]

    def dispatch(self, timeout: float) -> bool:
        events = self.poll.poll(timeout)
        for descriptor, _ in events:
            self.readers[descriptor]()
        return bool(events)


def answer_datagram(server: socket.socket, name: str) -> None:
    with contextlib.suppress(OSError):
        _, peer = server.recvfrom(100)
        server.sendto(f'{name} {peer[0]}'.encode(), peer)


def pending_error(client: socket.socket) -> Outcome:
    """A refusal that arrives during the call of `connect` ends a connection only when TCP tries again."""
    code = client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    return failure(code) if code else Outcome('silence')


def failure(code: int) -> Outcome:
    return Outcome('refused' if code == errno.ECONNREFUSED else errno.errorcode[code])
