"""Writes what the generator has made to the API server."""

import base64
import http.client
import json
import re
import ssl
from dataclasses import replace
from pathlib import Path
from typing import Any

from generator import FIRST_BACKEND_PORT, WITH_AFFINITY, Policy, Service, Step
from network import ADDRESSES, API_ADDRESS, NODE_OF_POD, NODES, address, pod_ranges

Json = dict[str, Any]

SERVICES = '/api/v1/namespaces/default/services'
SLICES = '/apis/discovery.k8s.io/v1/namespaces/default/endpointslices'
POLICIES = '/apis/networking.k8s.io/v1/namespaces/default/networkpolicies'
PODS = '/api/v1/namespaces/default/pods'


class Api:
    def __init__(self, kubeconfig: Path) -> None:
        def field(name: str) -> str:
            return base64.b64decode(re.findall(rf'{name}-data\W+([\w+/=]+)', kubeconfig.read_text())[0]).decode()

        credential = kubeconfig.with_name('client.pem')
        credential.write_text(field('client-certificate') + field('client-key'))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=field('certificate-authority'))
        context.load_cert_chain(credential)

        self.connection = http.client.HTTPSConnection(API_ADDRESS, 6443, context=context, timeout=60)
        self.written = Step('IPv4', ())

    def create_hosts(self) -> None:
        for node in NODES:
            status = {
                'addresses': [{'type': 'InternalIP', 'address': text} for text in ADDRESSES[node]],
                'conditions': [{'type': 'Ready', 'status': 'True'}],
            }
            self.create('/api/v1/nodes', node, spec={'podCIDRs': pod_ranges(node)}, status=status)

        self.create('/api/v1/namespaces/default/serviceaccounts', 'pods')
        for pod, node in NODE_OF_POD.items():
            spec = {'nodeName': node, 'serviceAccountName': 'pods', 'containers': [{'name': 'a', 'image': 'a'}]}
            self.create(PODS, pod, spec=spec)
            status = {'podIP': ADDRESSES[pod][0], 'podIPs': [{'ip': text} for text in ADDRESSES[pod]]}
            self.send('PATCH', f'{PODS}/{pod}/status', {'status': status})

    def allow_cluster_ips_of_machines(self) -> None:
        of_machines = {'cidrs': ['192.0.2.0/24', '2001:db8:2::/112']}
        self.create('/apis/networking.k8s.io/v1/servicecidrs', 'machines', spec=of_machines)

    def write(self, step: Step) -> None:
        """Creates, changes and deletes objects, so that the cluster has those of the step."""
        former = {service.number: service for service in self.written.services}
        for service in self.written.services:
            if successor(self.written, service, step) is None:
                self.send('DELETE', f'{SERVICES}/s{service.number}')
                self.send('DELETE', f'{SLICES}/s{service.number}')
                del former[service.number]

        if self.written.policy:
            self.send('DELETE', f'{POLICIES}/policy')
        if step.policy:
            self.create(POLICIES, 'policy', spec=policy_spec(step.policy, step.family))

        for service in step.services:
            self.write_service(former.get(service.number), service, step.family)

        self.written = step
        # The server closes a connection that is idle for long.
        self.connection.close()

    def write_service(self, former: Service | None, service: Service, family: str) -> None:
        name = f's{service.number}'
        if former is None:
            self.create(SERVICES, name, spec=service_spec(service, family))
            self.send('POST', SLICES, endpoint_slice(service, family))
        else:
            if endpoint_slice(former, family) != endpoint_slice(service, family):
                self.send('PATCH', f'{SLICES}/{name}', endpoint_slice(service, family))
            if replace(former, endpoints=service.endpoints) == service:
                return
            self.send('PATCH', f'{SERVICES}/{name}', {'spec': service_spec(service, family)})

        if service.kind == 'LoadBalancer':
            self.send('PATCH', f'{SERVICES}/{name}/status', {'status': service_status(service, family)})

    def create(self, path: str, name: str, **fields: Json) -> None:
        self.send('POST', path, {'metadata': {'name': name, 'labels': {'name': name}}, **fields})

    def send(self, method: str, path: str, body: Json | None = None) -> None:
        kind = 'application/merge-patch+json' if method == 'PATCH' else 'application/json'
        self.connection.request(method, path, json.dumps(body) if body else None, {'Content-Type': kind})
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            raise RuntimeError(f'{method} {path} {body}: {text}')


def successor(step: Step, service: Service, later: Step) -> Service | None:
    """The same object in a later step. A Service with another cluster IP is a new one."""
    same = (other for other in later.services if other.cluster_ip == service.cluster_ip)
    return next(same, None) if step.family == later.family else None


def service_spec(service: Service, family: str) -> Json:
    has_health_port = service.kind == 'LoadBalancer' and service.is_external_local
    external_policy = 'Local' if service.is_external_local else 'Cluster'
    return {
        'type': service.kind,
        'ipFamilies': [family],
        'clusterIP': address(service.cluster_ip, family),
        'ports': [{'protocol': service.protocol, 'port': service.port, 'nodePort': service.node_port}],
        'externalIPs': [address(name, family) for name in service.external_ips],
        'loadBalancerSourceRanges': [single(name, family) for name in service.source_ranges],
        'internalTrafficPolicy': 'Local' if service.is_internal_local else 'Cluster',
        'externalTrafficPolicy': None if service.kind == 'ClusterIP' else external_policy,
        'healthCheckNodePort': 31000 + service.number if has_health_port else None,
        'sessionAffinity': 'ClientIP' if service.has_affinity else 'None',
    }


def service_status(service: Service, family: str) -> Json:
    mode = 'Proxy' if service.writer in ('other in proxy mode', 'nodes') else 'VIP'
    ingress = [{'ip': address(name, family), 'ipMode': mode} for name in service.status]

    assigned = [f'pool {service.number}'] if service.writer == 'other over ours' else service.status
    condition = {
        'type': 'kontiki.local/LoadBalancer',
        'status': 'True',
        'reason': 'Assigned',
        'message': 'assigned ' + ', '.join(address(name, family) for name in assigned),
        'lastTransitionTime': '2026-01-01T00:00:00Z',
    }
    has_condition = service.writer in ('pool', 'nodes', 'other over ours')
    return {'loadBalancer': {'ingress': ingress}, 'conditions': [condition] if has_condition else None}


def endpoint_slice(service: Service, family: str) -> Json:
    endpoints = []
    for host, state in service.endpoints:
        conditions = {'ready': state == 'ready', 'serving': state != 'unready', 'terminating': state == 'terminating'}
        node = host if host in NODES else NODE_OF_POD.get(host)
        endpoints.append({'addresses': [address(host, family)], 'nodeName': node, 'conditions': conditions})

    name = f's{service.number}'
    return {
        'metadata': {'name': name, 'labels': {'kubernetes.io/service-name': name}},
        'addressType': family,
        'ports': [{'name': '', 'protocol': service.protocol, 'port': FIRST_BACKEND_PORT + service.number}],
        'endpoints': endpoints,
    }


def policy_spec(policy: Policy, family: str) -> Json:
    def peer(name: str) -> Json:
        if name in NODE_OF_POD:
            return {'podSelector': {'matchLabels': {'name': name}}}
        return {'ipBlock': {'cidr': single(name, family)}}

    exempt = [{'protocol': protocol, 'port': FIRST_BACKEND_PORT + WITH_AFFINITY} for protocol in ('TCP', 'UDP')]
    side = 'from' if policy.direction == 'Ingress' else 'to'
    rules = [{side: [peer(name) for name in policy.peers]}, {'ports': exempt}]
    return {**peer(policy.pod), 'policyTypes': [policy.direction], policy.direction.lower(): rules}


def single(name: str, family: str) -> str:
    return f'{address(name, family)}/{32 if family == "IPv4" else 128}'
