"""The processes: one API server, and for each mode two nodes that watch it."""

import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from network import ADDRESSES, API_ADDRESS, NODES, POD_RANGES, SERVICE_RANGES, Network, connect_api
from objects import Api
from packets import Packets, Request

POD_FLAG = '--cluster-cidr=' + ','.join(POD_RANGES)
SERVICE_FLAG = '--service-cidr=' + ','.join(SERVICE_RANGES)


@dataclass(frozen=True)
class Programs:
    kontiki: Path
    policies: Path
    kube_proxy: Path | None
    # For the kubeconfig, the data and the logs.
    folder: Path

    @property
    def kubeconfig(self) -> Path:
        return self.folder / 'kubeconfig'

    def start(self, log: str, *command: str | Path) -> subprocess.Popen:
        environment = {'PATH': '/usr/sbin:/usr/bin:/sbin:/bin', 'KUBECONFIG': str(self.kubeconfig)}
        with (self.folder / f'{log}.log').open('ab') as file:
            return subprocess.Popen(command, stdout=file, stderr=file, env=environment)


def start_api(programs: Programs) -> tuple[subprocess.Popen, Api]:
    connect_api()
    flags = ['--no-agent', '--no-controllers', '--no-audit']
    flags += [f'--bind={API_ADDRESS}', f'--data-dir={programs.folder}/data', f'--kubeconfig={programs.kubeconfig}']
    server = programs.start('server', programs.kontiki, 'server', POD_FLAG, SERVICE_FLAG, *flags)

    while 'export KUBECONFIG' not in (programs.folder / 'server.log').read_text():
        if server.poll() is not None:
            raise RuntimeError('the API server has ended')
        time.sleep(0.5)

    api = Api(programs.kubeconfig)
    api.create_hosts()
    # kube-proxy would drop all packets to the machines.
    if not programs.kube_proxy:
        api.allow_cluster_ips_of_machines()
    return server, api


class Cluster:
    """The nodes in one mode: ipvs, nftables or kube-proxy."""

    def __init__(self, programs: Programs, mode: str, number: int) -> None:
        self.programs = programs
        self.mode = mode
        self.network = Network(number)
        self.packets = Packets(self.network)
        self.processes: dict[str, subprocess.Popen] = {}
        # Connections through Services that stay open from one step to the next.
        self.connections: list[Request] = []

        for node in NODES:
            self.start_proxy(node)
            with self.network.inside(node):
                self.processes[f'policies of {node}'] = programs.start(f'{mode}-{node}', programs.policies, node)

    def start_proxy(self, node: str) -> None:
        v4, v6 = ADDRESSES[node]
        if self.mode == 'kube-proxy':
            command = [str(self.programs.kube_proxy), '--proxy-mode=nftables', f'--hostname-override={node}']
            command += ['--conntrack-max-per-core=0', '--nodeport-addresses=0.0.0.0/0,::/0']
        else:
            command = [str(self.programs.kontiki), 'proxy', f'--proxy-mode={self.mode}', f'--name={node}']
            command += [f'--node-ip={v4}', f'--node-ipv6={v6}', SERVICE_FLAG]

        command += [POD_FLAG, f'--kubeconfig={self.programs.kubeconfig}']
        with self.network.inside(node):
            self.processes[node] = self.programs.start(f'{self.mode}-{node}', *command)

    def kill(self, name: str) -> None:
        process = self.processes.pop(name)
        if process.poll() is not None:
            raise RuntimeError(f'{self.mode}: the process "{name}" has ended by itself')
        process.kill()
        process.wait()
