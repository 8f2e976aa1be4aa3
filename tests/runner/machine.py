"""Installs what the chosen stages need, and says at the start what the machine still lacks."""

import glob
import os
import shutil
import subprocess
from collections.abc import Sequence

from model import Stage, Tier

# The build takes 4 GiB in CI. The rest is an allowance for debug information and incremental state.
BUILD_GIB = 12
TESTS_GIB = {Tier.FIRST: 1, Tier.SYSTEM: 5}


def is_root() -> bool:
    return os.geteuid() == 0


def install(stages: Sequence[Stage]) -> None:
    """Without root, this only downloads programs into the cache, unless a compiler is missing."""
    needs = ['build', 'tests', *(need for stage in stages for need in stage.installs.split())]
    if not is_root():
        needs = [need for need in needs if need in ('build', 'tests', 'lint', 'clients', 'page')]
    elif any(stage.name not in ('lint', 'unit', 'simulator', 'recorded') for stage in stages):
        needs[2:2] = ['node', 'disks']
    subprocess.run(['sh', '.ci/deps', *dict.fromkeys(needs)], check=True)
    if 'node' in needs:
        # Tests that start side by side would each build the images.
        subprocess.run(['sh', 'examples/images/build', os.environ['KONTIKI_CACHE'] + '/images'], check=True)


def lacks(stages: Sequence[Stage], target: str) -> list[str]:
    """One line for each thing that the machine lacks: what, what happens without it, and how to get it."""
    lines = []
    system = [stage.name for stage in stages if stage.tier is Tier.SYSTEM]
    if system and not is_root():
        lines.append(f'not root, so most tests of {", ".join(dict.fromkeys(system))} are skipped; run it as root')
    if not is_root() and any(stage.name in ('kubectl', 'servers') for stage in stages):
        missing = [program for program in ('curl', 'openssl') if not shutil.which(program)]
        lines += [f'no {program}, so the tests that use it fail; install the package {program}' for program in missing]
    if any(stage.name == 'servers' for stage in stages):
        lines += lacks_of_servers()
    is_built = os.path.exists(f'{target}/debug/kontiki')
    wanted = max((TESTS_GIB[stage.tier] for stage in stages), default=0) + (0 if is_built else BUILD_GIB)
    if (free := shutil.disk_usage(target).free >> 30) < wanted:
        lines.append(f'{free} GiB are free for {target}, and this run writes up to {wanted}; delete other files')
    return lines


def lacks_of_servers() -> list[str]:
    def works(*flags: str) -> bool:
        return subprocess.run(['unshare', *flags, '--net', '--mount', 'true'], capture_output=True).returncode == 0

    lines = []
    # Root installs the packages.
    if not is_root() and not shutil.which('ip', path=os.environ['PATH'] + ':/usr/sbin:/sbin'):
        lines.append('no `ip`, so tests with several hosts are skipped; install the package iproute2')
    if not works('--map-root-user') and not works():
        lines.append(
            'no user namespaces, so tests with several hosts are skipped; run it as root, or on Ubuntu: '
            'sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0'
        )
    if not is_root() and not glob.glob('/usr/lib/*/faketime/libfaketime.so.1'):
        lines.append('no libfaketime, so tests with wrong clocks are skipped; install the package faketime')
    return lines


def busy_seconds() -> float:
    """The CPU time of the whole machine, because the hosts of local clusters are not children of this process."""
    with open('/proc/stat') as file:
        user, nice, system, _idle, _waiting, interrupts, soft_interrupts = map(int, file.readline().split()[1:8])
    return (user + nice + system + interrupts + soft_interrupts) / os.sysconf('SC_CLK_TCK')
