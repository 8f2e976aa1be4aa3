"""Plays steps on all clusters, and compares what their packets do with each other and with the rules."""

import time
from collections.abc import Sequence
from dataclasses import replace

import rules
from cluster import Cluster
from generator import FIRST_BACKEND_PORT, SERVICES, Service, Step
from network import NODES, owner
from objects import Api, successor
from packets import Outcome, Probe, Request

# With three backends, one of them is missed in 48 attempts once in a hundred million.
ATTEMPTS_MAX = 48
# The announcer of a pool's address needs a second to find out that it is responsible.
SETTLING_SECONDS = 2
PATIENCE_SECONDS = 120

# For each mode, what the attempts of one probe have got.
Observation = dict[str, set[Outcome]]


class Judge:
    def __init__(self, api: Api, clusters: Sequence[Cluster]) -> None:
        self.api = api
        self.clusters = clusters
        self.step = Step('IPv4', ())
        self.steps_played = 0
        self.connections_checked = 0

    def play(self, step: Step) -> list[str]:
        """Returns the faults."""
        former = self.step
        self.step = step
        self.apply()

        # What a Service no longer has must be gone in all modes.
        probes = rules.probes_of(step) | (rules.probes_of(former) if former.family == step.family else set())
        faults = self.check_packets(sorted(probes))
        for cluster in self.clusters:
            faults += self.check_addresses(cluster) + self.check_connections(cluster, former)
            self.open_connections(cluster)
        return faults

    def apply(self) -> None:
        """Writes the step, and after it a Service whose new port shows that a node has applied everything."""
        self.steps_played += 1
        port = 1000 + self.steps_played % 1000
        marker = Service(SERVICES, f'cluster {SERVICES}', port=port, endpoints=(('a', 'ready'), ('c', 'ready')))
        restarting = self.clusters if self.step.has_restart else []

        for cluster in restarting:
            cluster.kill('one')
        self.api.write(replace(self.step, services=(*self.step.services, replace(marker, is_internal_local=True))))
        for cluster in restarting:
            cluster.start_proxy('one')

        probes = [Probe(node, 'TCP', marker.cluster_ip, port) for node in NODES]
        end = time.monotonic() + PATIENCE_SECONDS
        for cluster in self.clusters:
            while not all(outcome.port for outcome in cluster.packets.ask(self.step.family, probes)):
                if time.monotonic() > end:
                    raise RuntimeError(f'{cluster.mode}: a node does not serve a new Service after {self.step}')
                time.sleep(0.3)

    def check_packets(self, probes: Sequence[Probe]) -> list[str]:
        seen = self.no_observations(probes)
        self.observe(seen, probes, attempts=1)
        self.observe(seen, [probe for probe in probes if self.is_balanced(probe)], attempts=3)
        for attempts in (4, 8):
            self.observe(seen, [probe for probe in probes if self.fault(probe, seen[probe])], attempts)

        # A fault counts if it lasts. Policies and announcements are applied apart from the Services.
        for _ in range(2):
            suspects = [probe for probe in seen if self.fault(probe, seen[probe])]
            if not suspects:
                return []
            time.sleep(SETTLING_SECONDS)
            seen = self.no_observations(suspects)
            self.observe(seen, suspects, ATTEMPTS_MAX)

        faults = {probe: self.fault(probe, seen[probe]) for probe in seen}
        return [f'{fault}: {probe}: {shown(seen[probe])}' for probe, fault in faults.items() if fault]

    def no_observations(self, probes: Sequence[Probe]) -> dict[Probe, Observation]:
        return {probe: {cluster.mode: set() for cluster in self.clusters} for probe in probes}

    def observe(self, seen: dict[Probe, Observation], probes: Sequence[Probe], attempts: int) -> None:
        # The attempts of a probe follow each other, so that round robin reaches each backend.
        repeated = [probe for probe in probes for _ in range(attempts)]
        for cluster in self.clusters:
            for probe, outcome in zip(repeated, cluster.packets.ask(self.step.family, repeated), strict=True):
                seen[probe][cluster.mode].add(outcome)

    def is_balanced(self, probe: Probe) -> bool:
        return any(len(service.endpoints) > 1 for service in self.services_at(probe))

    def services_at(self, probe: Probe) -> list[Service]:
        return [service for service in self.step.services if probe[1:] in rules.frontends(service)]

    def fault(self, probe: Probe, observation: Observation) -> str | None:
        sticky_ports = [FIRST_BACKEND_PORT + one.number for one in self.step.services if one.has_affinity]
        # In nftables mode, only the holder of a pool's address refuses its other ports, and here no route leads there.
        is_closed = owner(probe.to) == 'pool' and not self.services_at(probe)
        comparable = set()

        for mode, outcomes in observation.items():
            if mode != 'kube-proxy' and (rule := rules.broken_rule(self.step, probe, outcomes)):
                return rule
            if len({outcome.host for outcome in outcomes if outcome.port in sticky_ports}) > 1:
                return 'a client with affinity has several backends'
            if mode == 'kube-proxy' and rules.differs_from_kube_proxy(self.step, probe):
                continue
            comparable.add(frozenset(one.port if one.port in sticky_ports or is_closed else one for one in outcomes))

        return 'the modes differ' if len(comparable) > 1 else None

    def check_addresses(self, cluster: Cluster) -> list[str]:
        def faults() -> list[str]:
            return [
                f'an address is taken: {cluster.mode}: node {node} has "{name}" on {device}'
                for node in NODES
                for device, name in cluster.network.assigned(node)
                if not rules.may_be_assigned(self.step, node, device, name)
            ]

        if not faults():
            return []
        time.sleep(SETTLING_SECONDS)
        return faults()

    def open_connections(self, cluster: Cluster) -> None:
        frontends = {one for service in self.step.services for one in rules.frontends(service) if one[0] == 'TCP'}
        probes = [Probe(sender, *frontend) for sender in ('a', *NODES, 'client') for frontend in sorted(frontends)]

        for request in cluster.packets.open(self.step.family, probes):
            if request.outcome.port:
                cluster.connections.append(request)
            else:
                request.client.close()

    def check_connections(self, cluster: Cluster, former: Step) -> list[str]:
        """Uses and closes the connections that were opened in the former step."""
        lasting = [request for request in cluster.connections if self.must_last(request, former)]
        before = [request.outcome for request in lasting]
        cluster.packets.ask_again(lasting)
        self.connections_checked += len(lasting)

        while cluster.connections:
            cluster.connections.pop().client.close()

        return [
            f'a connection is lost: {request.probe}: {cluster.mode}: {outcome}, and then {request.outcome}'
            for request, outcome in zip(lasting, before, strict=True)
            if request.outcome != outcome
        ]

    def must_last(self, request: Request, former: Step) -> bool:
        """A connection outlasts every change, unless its Service gives up the address or the port."""
        # The holder of a pool's address sends from it, and the connection ends when the address moves.
        if owner(request.probe.to) == 'pool' and request.probe.sender in NODES:
            return False

        for service in former.services:
            if request.outcome.port == FIRST_BACKEND_PORT + service.number:
                later = successor(former, service, self.step)
                return later is not None and request.probe[1:] in rules.frontends(later)
        return True


def shown(observation: Observation) -> str:
    return '; '.join(f'{mode}: {", ".join(sorted(map(str, outcomes)))}' for mode, outcomes in observation.items())
