"""Makes Services and NetworkPolicies from a seed, and changes them. Addresses have the names of network.py."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from network import FAMILIES, NODE_OF_POD, NODES

SERVICES = 4
STEPS = 5
# The ports of a node that no object may take.
RESERVED = (('TCP', 22), ('TCP', 6443), ('TCP', 6444), ('TCP', 10250), ('UDP', 8472))
# Every host has a program at both ports. A Service may name only the first.
PROGRAM_PORT = 5432
UNNAMED_PORT = 7
# Each Service has its own port on the backends, so that a reply tells which one has taken a packet.
FIRST_BACKEND_PORT = 8000
FIRST_NODE_PORT = 30000
# Each mode sticks to another backend. So that they can be compared, no policy applies to this Service.
WITH_AFFINITY = SERVICES - 1


@dataclass(frozen=True)
class Service:
    number: int
    cluster_ip: str
    kind: str = 'ClusterIP'
    protocol: str = 'TCP'
    port: int = 80
    node_port: int | None = None
    external_ips: tuple[str, ...] = ()
    # Who has written the status: 'other', 'other in proxy mode', 'other over ours', 'pool' or 'nodes'.
    writer: str = 'other'
    status: tuple[str, ...] = ()
    source_ranges: tuple[str, ...] = ()
    is_internal_local: bool = False
    is_external_local: bool = False
    has_affinity: bool = False
    # Each is a host, and 'ready', 'unready' or 'terminating'.
    endpoints: tuple[tuple[str, str], ...] = ()

    def external(self) -> tuple[str, ...]:
        return self.external_ips + self.status


@dataclass(frozen=True)
class Policy:
    pod: str
    direction: str
    peers: tuple[str, ...]


@dataclass(frozen=True)
class Step:
    """All objects of the cluster at one moment."""

    family: str
    services: tuple[Service, ...]
    policy: Policy | None = None
    # The proxy of node one is down while the objects change.
    has_restart: bool = False


class Generator:
    def __init__(self, seed: int, has_conflicts: bool) -> None:
        """Without conflicts, it makes only objects that Kontiki must treat as kube-proxy does."""
        self.random = random.Random(seed)
        self.family = FAMILIES[1 - seed % 2]
        self.has_conflicts = has_conflicts

    def steps(self) -> Iterator[Step]:
        services = {number: self.service(number) for number in range(SERVICES)}

        for _ in range(STEPS):
            policy = self.policy() if self.chance(0.3) else None
            yield Step(self.family, tuple(services.values()), policy, has_restart=self.chance(0.1))

            for number in self.random.sample(range(SERVICES), 3):
                if number not in services or self.chance(0.25):
                    services[number] = self.service(number)
                elif self.chance(0.1):
                    del services[number]
                else:
                    change = self.random.choice([self.with_endpoints, self.with_addresses, self.with_traffic_policies])
                    services[number] = change(services[number])

    def service(self, number: int) -> Service:
        kind = self.random.choice(['ClusterIP', 'NodePort', 'LoadBalancer', 'LoadBalancer', 'LoadBalancer'])
        protocol = self.random.choice(['TCP', 'TCP', 'UDP'])
        cluster_ip = f'cluster {number}'
        port = 80 + number
        node_port = FIRST_NODE_PORT + number

        if self.has_conflicts:
            port = self.random.choice([80, 80, PROGRAM_PORT, FIRST_NODE_PORT + self.random.randrange(SERVICES)])
            if self.chance(0.25):
                protocol, port = self.random.choice(RESERVED)
            if self.chance(0.08):
                cluster_ip = ('one', 'two', 'neighbour', 'client')[number]

        service = Service(number, cluster_ip, kind, protocol, port, None if kind == 'ClusterIP' else node_port)
        return self.with_traffic_policies(self.with_addresses(self.with_endpoints(service)))

    def with_endpoints(self, service: Service) -> Service:
        hosts = [*NODE_OF_POD] if service.number == WITH_AFFINITY else [*NODE_OF_POD, *NODES, 'neighbour']
        states = ['ready'] * 4 + ['unready', 'terminating']
        chosen = self.random.sample(hosts, self.random.choice([0, 1, 1, 2, 2, 3]))
        return replace(service, endpoints=tuple((host, self.random.choice(states)) for host in chosen))

    def with_addresses(self, service: Service) -> Service:
        names = [*NODES, 'one unlisted', 'neighbour', 'client', 'unused 0', 'unused 1']
        self.random.shuffle(names)
        service = replace(service, external_ips=(names.pop(),) if self.chance(0.4) else ())
        if service.kind != 'LoadBalancer':
            return service

        writers = ['other', 'other', 'other', 'other in proxy mode']
        if self.has_conflicts:
            writers += ['other over ours', 'pool', 'pool', 'nodes']
            names += ['loopback', *service.external_ips]

        writer = self.random.choice(writers)
        of_built_in = {'pool': (f'pool {service.number}',), 'nodes': NODES}
        status = of_built_in.get(writer) or self.some(names)
        sources = self.some(['client', 'one', 'two', 'a']) if self.chance(0.3) else ()
        return replace(service, writer=writer, status=status, source_ranges=sources)

    def with_traffic_policies(self, service: Service) -> Service:
        return replace(
            service,
            is_internal_local=self.chance(0.2),
            is_external_local=service.kind != 'ClusterIP' and self.chance(0.4),
            has_affinity=service.number == WITH_AFFINITY and self.chance(0.6),
        )

    def policy(self) -> Policy:
        peers = self.some([*NODE_OF_POD, *NODES, 'client', 'neighbour'])
        return Policy(self.random.choice([*NODE_OF_POD]), self.random.choice(['Ingress', 'Egress']), peers)

    def some(self, names: list[str]) -> tuple[str, ...]:
        return tuple(self.random.sample(names, self.random.randint(1, 2)))

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability
