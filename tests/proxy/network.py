"""The machines of one cluster, as network namespaces. Each mode of the proxy gets its own copy.

    client ──┬── node one ── pods a and b
 neighbour ──┴── node two ── pod c

The client's gateway is node one. That of the nodes is the neighbour, which forwards nothing. A separate cable
connects each node to the API server, so that a node which has locked itself out can still be judged.
"""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Generator
from pathlib import Path

FAMILIES = ('IPv4', 'IPv6')
NODES = ('one', 'two')
NODE_OF_POD = {'a': 'one', 'b': 'one', 'c': 'two'}
MACHINES = (*NODES, 'neighbour', 'client')
HOSTS = (*MACHINES, *NODE_OF_POD)
API_ADDRESS = '172.31.0.1'
POD_RANGES = ('10.244.0.0/16', 'fd00:10:244::/56')
SERVICE_RANGES = ('10.96.0.0/16', 'fd00:10:96::/112')

# The first word of a name is the host that has the address.
ADDRESSES = {
    'one': ('192.0.2.1', '2001:db8:2::1'),
    'two': ('192.0.2.2', '2001:db8:2::2'),
    'neighbour': ('192.0.2.3', '2001:db8:2::3'),
    'client': ('192.0.2.4', '2001:db8:2::4'),
    'one unlisted': ('192.0.2.11', '2001:db8:2::11'),
    'one bridge': ('10.244.1.1', 'fd00:10:244:1::1'),
    'two bridge': ('10.244.2.1', 'fd00:10:244:2::1'),
    'a': ('10.244.1.5', 'fd00:10:244:1::5'),
    'b': ('10.244.1.6', 'fd00:10:244:1::6'),
    'c': ('10.244.2.7', 'fd00:10:244:2::7'),
    'loopback': ('127.0.0.1', '::1'),
}
for number in range(5):
    ADDRESSES[f'cluster {number}'] = (f'10.96.1.1{number}', f'fd00:10:96::11{number}')
    ADDRESSES[f'unused {number}'] = (f'203.0.113.1{number}', f'2001:db8:9::1{number}')
    ADDRESSES[f'pool {number}'] = (f'198.51.100.1{number}', f'2001:db8:100::1{number}')
NAME_OF_ADDRESS = {text: name for name, texts in ADDRESSES.items() for text in texts}

# A refusal must never be lost to a limit of ICMP, and a redirect would change the way of later packets.
SETTINGS = {
    'ipv4/icmp_ratemask': '0',
    'ipv6/icmp/ratemask': '\n',
    'ipv4/conf/all/send_redirects': '0',
    'ipv4/conf/default/send_redirects': '0',
    'ipv6/conf/default/accept_redirects': '0',
    'ipv6/conf/default/accept_dad': '0',
}
FORWARDING = {'ipv4/ip_forward': '1', 'ipv6/conf/all/forwarding': '1'}

CLONE_NEWNET = 0x4000_0000
LIBC = ctypes.CDLL(None, use_errno=True)


def address(name: str, family: str) -> str:
    return ADDRESSES[name][FAMILIES.index(family)]


def owner(name: str) -> str:
    return name.split()[0]


def ip(*commands: str) -> str:
    return subprocess.check_output(['ip', '-brief', '-batch', '-'], input='\n'.join(commands), text=True)


def connect_api() -> None:
    # Without a hardware address of its own, a bridge changes it while nodes are added, and cuts off the earlier ones.
    bridge = 'link add api up address 02:00:00:00:00:01 type bridge'
    ip('link set lo up', bridge, f'address add {API_ADDRESS}/24 dev api')


class Network:
    def __init__(self, number: int) -> None:
        self.home = current_namespace()
        self.namespaces: dict[str, int] = {}

        for host in ('switch', *HOSTS):
            checked(LIBC.unshare(CLONE_NEWNET))
            self.namespaces[host] = current_namespace()
            for name, value in (SETTINGS | (FORWARDING if host in NODES else {})).items():
                Path('/proc/sys/net', name).write_text(value)
        checked(LIBC.setns(self.home, CLONE_NEWNET))

        with self.inside('switch'):
            cables = [self.cable(f'to-{machine}', 'lan', machine) for machine in MACHINES]
            ip('link add lan up type bridge mcast_snooping 0', *cables)

        for machine in MACHINES:
            self.start_card(machine, gateway='neighbour' if machine in NODES else 'one')
        for index, node in enumerate(NODES):
            self.start_node(node, last_byte=10 * (number + 1) + index)
        for pod, node in NODE_OF_POD.items():
            self.start_card(pod, gateway=f'{node} bridge')

    @contextlib.contextmanager
    def inside(self, host: str) -> Generator[None]:
        """Sockets and processes that are created in this block belong to the host."""
        checked(LIBC.setns(self.namespaces[host], CLONE_NEWNET))
        try:
            yield
        finally:
            checked(LIBC.setns(self.home, CLONE_NEWNET))

    def assigned(self, node: str) -> list[tuple[str, str]]:
        """The devices of a node with the names of their addresses."""
        with self.inside(node):
            rows = [line.replace('/', ' ').split() for line in ip('address show').splitlines()]
        return [(row[0], NAME_OF_ADDRESS[word]) for row in rows for word in row if word in NAME_OF_ADDRESS]

    def cable(self, name: str, bridge: str, host: str, card: str = 'eth0') -> str:
        namespace = f'/proc/{os.getpid()}/fd/{self.namespaces[host]}'
        return f'link add {name} up master {bridge} type veth peer name {card} netns {namespace}'

    def start_card(self, host: str, gateway: str) -> None:
        routes = [f'route add default via {text}' for text in ADDRESSES[gateway]]
        with self.inside(host):
            ip('link set lo up', 'link set eth0 up', *assign(host, 'eth0'), *routes)

    def start_node(self, node: str, last_byte: int) -> None:
        ip(self.cable(f'api{last_byte}', 'api', node, card='api'))
        commands = ['link set api up', f'address add 172.31.0.{last_byte}/24 dev api']

        commands += ['link add cni0 up type bridge mcast_snooping 0', *assign(f'{node} bridge', 'cni0')]
        for pod in (pod for pod, home in NODE_OF_POD.items() if home == node):
            commands += [self.cable(f'to-{pod}', 'cni0', pod), f'link set to-{pod} type bridge_slave hairpin on']

        other = NODES[1 - NODES.index(node)]
        for pods, via in zip(pod_ranges(other), ADDRESSES[other], strict=True):
            commands.append(f'route add {pods} via {via}')
        if node == 'one':
            commands += [f'{command} preferred_lft 0' for command in assign('one unlisted', 'eth0')]

        with self.inside(node):
            ip(*commands)
            subprocess.run(['nft', '-f', '-'], input=''.join(map(masquerading, FAMILIES)), text=True, check=True)


def pod_ranges(node: str) -> tuple[str, str]:
    number = NODES.index(node) + 1
    return f'10.244.{number}.0/24', f'fd00:10:244:{number}::/64'


def assign(name: str, device: str) -> list[str]:
    v4, v6 = ADDRESSES[name]
    return [f'address add {v4}/24 dev {device}', f'address add {v6}/64 dev {device} nodad']


def masquerading(family: str) -> str:
    """What the network of the pods does with packets that leave the cluster."""
    kind, multicast = ('ip', '224.0.0.0/4') if family == 'IPv4' else ('ip6', 'ff00::/8')
    pods = POD_RANGES[FAMILIES.index(family)]
    inside = ', '.join([pods, multicast, *(address(node, family) for node in NODES)])
    rule = f'{kind} saddr {pods} {kind} daddr != {{ {inside} }} masquerade fully-random'
    return f'table {kind} pods {{\nchain leaving {{ type nat hook postrouting priority srcnat; {rule}; }}\n}}\n'


def current_namespace() -> int:
    return os.open('/proc/self/ns/net', os.O_RDONLY)


def checked(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), 'cannot change the network namespace')
