"""What must hold in every mode, whatever the objects are. This model shares no code with the proxy."""

import functools

from generator import FIRST_BACKEND_PORT, PROGRAM_PORT, RESERVED, UNNAMED_PORT, Service, Step
from network import MACHINES, NODE_OF_POD, NODES, owner
from packets import Outcome, Probe

SENDERS = ('a', 'c', *MACHINES)

Destination = tuple[str, str, int]


def probes_of(step: Step) -> set[Probe]:
    """From each sender to each frontend, to another port of each address, and to the ports of the nodes."""
    destinations = {('TCP', machine, UNNAMED_PORT) for machine in MACHINES}
    destinations |= {('TCP', node, 22) for node in NODES}

    for service in step.services:
        destinations |= frontends(service)
        for name in (service.cluster_ip, *service.external()):
            destinations.add((service.protocol, name, UNNAMED_PORT))
            destinations.add((service.protocol, name, service.node_port or UNNAMED_PORT))

    return {Probe(sender, *destination) for sender in SENDERS for destination in destinations}


@functools.cache
def frontends(service: Service) -> set[Destination]:
    found = {(service.protocol, name, service.port) for name in (service.cluster_ip, *service.external())}
    if service.node_port:
        found |= {(service.protocol, node, service.node_port) for node in NODES}
    return found


def broken_rule(step: Step, probe: Probe, outcomes: set[Outcome]) -> str | None:
    policy = step.policy
    if policy and policy.direction == 'Egress' and policy.pod == probe.sender:
        return None

    answers = {(outcome.host, outcome.port) for outcome in outcomes}
    if host := host_that_must_answer(step, probe):
        return None if answers == {(host, probe.port)} else 'a port of a machine is closed or taken'

    for service in step.services:
        if probe.to in NODES and (service.protocol, service.node_port) == (probe.protocol, probe.port):
            backends = node_port_backends(service, probe)
            allowed = {(backend, FIRST_BACKEND_PORT + service.number) for backend in backends}
            if policy and policy.direction == 'Ingress' and policy.pod in backends:
                allowed.add(('silence', 0))
            if backends and not answers <= allowed:
                return 'a sender does not reach a node port'
    return None


def host_that_must_answer(step: Step, probe: Probe) -> str | None:
    is_reserved = (probe.protocol, probe.port) in RESERVED
    if not is_reserved and probe.port not in (PROGRAM_PORT, UNNAMED_PORT):
        return None
    if probe.to == 'loopback':
        return probe.sender
    if owner(probe.to) not in MACHINES:
        return None

    # A Service gets the port that it names at an external address, on each node that the packet passes.
    destination = (probe.protocol, probe.to, probe.port)
    naming = [one for one in step.services if destination in frontends(one) and probe.to in one.external()]
    is_known_as_node = probe.to in NODES or (probe.to == 'one unlisted' and probe.sender not in ('two', 'c'))
    is_unused = not any(usable(service) or service.source_ranges for service in naming)

    if not naming or (is_known_as_node and (is_reserved or is_unused)):
        return owner(probe.to)
    return None


def node_port_backends(service: Service, probe: Probe) -> set[str]:
    if not service.is_external_local or NODE_OF_POD.get(probe.sender, probe.sender) == probe.to:
        return usable(service)

    return usable(service, probe.to)


def differs_from_kube_proxy(step: Step, probe: Probe) -> bool:
    """The deliberate differences that objects without conflicts show; see tests/ledger/service-proxy.tsv."""
    is_remote_pod = NODE_OF_POD.get(probe.sender) not in (None, owner(probe.to))
    has_policy = step.policy is not None and step.policy.pod == probe.sender

    for service in step.services:
        # kube-proxy loses the responses of a backend that is not on the addressed node.
        if probe.port == service.node_port and service.is_external_local and is_remote_pod:
            return True
        if probe.port != service.port:
            continue

        # It admits another machine that has an address of the load balancer, although no source range names it.
        if service.source_ranges and probe.sender in service.status:
            return True
        # It refuses at the address of a node. Kontiki leaves that to the node, and a policy may stop the way there.
        if probe.to in NODES and not usable(service) and has_policy:
            return True
    return False


def usable(service: Service, node: str | None = None) -> set[str]:
    near = [(host, state) for host, state in service.endpoints if node in (None, NODE_OF_POD.get(host, host))]
    ready = {host for host, state in near if state == 'ready'}
    return ready or {host for host, state in near if state == 'terminating'}


def may_be_assigned(step: Step, node: str, device: str, name: str) -> bool:
    """A node has only its own addresses, and those that Kontiki has allocated."""
    if owner(name) in (node, 'loopback'):
        return device != 'kube-ipvs0'

    is_of_pool = any(service.writer == 'pool' and name in service.status for service in step.services)
    return is_of_pool or owner(name) == 'cluster'
