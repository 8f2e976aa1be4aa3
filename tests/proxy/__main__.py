"""The judge of the service proxy. It sends packets through generated Services in IPVS mode and in nftables mode.

Both modes must treat each packet alike, and keep the rules of docs/decisions/0005-ipvs.md. The judge needs root and
makes its own network namespaces. tests/vm/proxy.sh runs it on a kernel that has IPVS.
"""

import argparse
import os
import resource
import sys
import tempfile
import time
from pathlib import Path

from cluster import Cluster, Programs, start_api
from generator import FIRST_NODE_PORT, Generator, Service, Step
from judge import Judge

FAULTS_SHOWN_MAX = 8
# One Service with each kind of frontend, for the connections that stay idle.
IDLE_SERVICE = Service(
    number=0,
    cluster_ip='cluster 0',
    kind='LoadBalancer',
    node_port=FIRST_NODE_PORT,
    external_ips=('unused 0',),
    writer='pool',
    status=('pool 0',),
    endpoints=(('b', 'ready'), ('c', 'ready'), ('one', 'ready')),
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('kontiki', type=Path)
    parser.add_argument('policies', type=Path, help='the program of netproxy/examples/policies.rs')
    parser.add_argument('--seeds', default='1..2', metavar='FIRST..LAST', help='odd ones use IPv4, even ones IPv6')
    parser.add_argument('--modes', default='ipvs,nftables')
    parser.add_argument('--kube-proxy', type=Path, help='also compare with this program, on objects without conflicts')
    parser.add_argument('--idle', type=int, default=0, metavar='SECONDS', help='how long connections stay idle')
    options = parser.parse_args()

    # All processes and devices end with these namespaces.
    if os.getpid() != 1:
        os.execvp('unshare', ['unshare', '--net', '--pid', '--mount-proc', '--kill-child', *sys.orig_argv])
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        try:
            return run(options, Programs(options.kontiki, options.policies, options.kube_proxy, Path(folder)))
        except RuntimeError:
            for log in Path(folder).glob('*.log'):
                print(f'--- {log.name}', *log.read_text().splitlines()[-10:], sep='\n')
            raise


def run(options: argparse.Namespace, programs: Programs) -> int:
    server, api = start_api(programs)
    modes = options.modes.split(',') + (['kube-proxy'] if programs.kube_proxy else [])
    clusters = [Cluster(programs, mode, number) for number, mode in enumerate(modes)]
    judge = Judge(api, clusters)
    first, last = map(int, options.seeds.split('..'))
    faults = 0

    for seed in range(first, last + 1):
        print(f'seed {seed}', flush=True)
        for number, step in enumerate(Generator(seed, has_conflicts=not programs.kube_proxy).steps()):
            faults += report(f'seed {seed}, step {number}', step, judge.play(step))

    # Without processes, an emulator can skip the idle time.
    idle = Step('IPv4', (IDLE_SERVICE,))
    faults += report('before the idle time', idle, judge.play(idle))
    for cluster in clusters:
        for name in list(cluster.processes):
            cluster.kill(name)
    server.kill()
    time.sleep(options.idle)
    for cluster in clusters:
        faults += report(f'after {options.idle} idle seconds', idle, judge.check_connections(cluster, idle))

    for log in programs.folder.glob('*.log'):
        failures = [line for line in log.read_text().splitlines() if 'failed to apply' in line or 'panicked' in line]
        faults += report(log.name, idle, failures)

    requests = sum(cluster.packets.count for cluster in clusters)
    print(f'{", ".join(modes)}: {last - first + 1} seeds, {judge.steps_played} steps, {requests} requests,', end=' ')
    print(f'{judge.connections_checked} lasting connections, {faults} faults')
    return int(faults > 0)


def report(title: str, step: Step, faults: list[str]) -> int:
    if faults:
        objects = [*step.services, step.policy] if step.policy else step.services
        sample = faults[:: len(faults) // FAULTS_SHOWN_MAX + 1]
        print(f'FAILED: {title}, {step.family}: {len(faults)} faults', *objects, *sample, sep='\n  ', flush=True)
    return len(faults)


if __name__ == '__main__':
    sys.exit(main())
