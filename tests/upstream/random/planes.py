"""Starts the control planes for each family of scenarios, and opens plays on them."""

import contextlib
import itertools
import json
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass

import cluster
import controller_scenarios
import lockstep
import request_scenarios
import upstream
import wait
from apiclient import Server
from controller_side import ControllerPlane
from lockstep import Accepted, Outcome, Recording, Side, Step
from request_side import RequestSide

# Opens a play with a name that no other play has.
Plane = Callable[[str], Side]

GENERATORS: dict[str, Callable[[int], list[Step]]] = {
    'requests': request_scenarios.generate,
    'controllers': controller_scenarios.generate,
    'gated-requests': request_scenarios.generate,
    'gated-controllers': controller_scenarios.generate_gated,
}
# Both sides have these gates in the families whose names begin with `gated`. They are those of the preview.
GATES = ','.join(
    f'{name}=true'
    for name in (
        *('ClusterTrustBundle', 'ClusterTrustBundleProjection', 'DRADeviceTaintRules', 'HPAScaleToZero'),
        *('MaxUnavailableStatefulSet', 'PersistentVolumeClaimUnusedSinceTime', 'PodCertificateRequest'),
        *('StorageCapacityScoring', 'StorageVersionMigrator', 'VolumeLimitScaling'),
    )
)
GATED_VERSIONS = ('certificates.k8s.io/v1beta1', 'resource.k8s.io/v1beta2', 'storagemigration.k8s.io/v1beta1')
# Longer than the pauses before upstream's controllers try again after a few conflicts.
PATIENCE_SECONDS = 12
NUMBERS = itertools.count()


@contextlib.contextmanager
def start_kontiki(family: str) -> Generator[Plane]:
    with cluster.dev(*['--no-controllers'] * family.endswith('requests')) as kubeconfig:
        if family.startswith('gated'):
            enable_gates(kubeconfig)
        with plane(family, kubeconfig) as opened:
            yield opened


def enable_gates(kubeconfig: str) -> None:
    settings = json.dumps({'metadata': {'name': 'kontiki-settings'}, 'data': {'feature-gates': GATES}}).encode()

    def send(method: str, path: str, body: bytes | None = None) -> int:
        with contextlib.closing(Server(kubeconfig)) as server:
            return server.send(method, path, {'Content-Type': 'application/json'}, body).status

    send('POST', '/api/v1/namespaces/kube-system/configmaps', settings)
    service = '/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.certificates.k8s.io'
    wait.until(lambda: send('GET', service) == 200, 60, lambda: 'kontiki dev has not enabled the feature gates')


@contextlib.contextmanager
def start_upstream(family: str) -> Generator[Plane]:
    parts = upstream.API_ONLY if family.endswith('requests') else upstream.WITH_SCHEDULER
    if family.startswith('gated'):
        parts = {name: [*flags, f'--feature-gates={GATES}'] for name, flags in parts.items()}
        parts['kube-apiserver'] += [f'--runtime-config={version}=true' for version in GATED_VERSIONS]
    with upstream.control_plane(parts) as kubeconfig, plane(family, kubeconfig) as opened:
        yield opened


@contextlib.contextmanager
def plane(family: str, kubeconfig: str) -> Generator[Plane]:
    if family.endswith('requests'):
        yield lambda name: RequestSide(kubeconfig, name)
    else:
        with contextlib.closing(ControllerPlane(kubeconfig)) as controllers:
            yield controllers.open


def new_name() -> str:
    return f'play{next(NUMBERS):06}'


@dataclass(frozen=True)
class Pair:
    upstream: Plane
    kontiki: Plane
    accepted: Sequence[Accepted]

    def play(self, steps: Sequence[Step]) -> Outcome:
        name = new_name()
        return lockstep.play(steps, self.upstream(name), self.kontiki(name), self.accepted, PATIENCE_SECONDS)

    def play_upstream(self, steps: Sequence[Step], earlier: Outcome) -> Outcome:
        """Plays on upstream alone, beside the results that Kontiki had."""
        sides = self.upstream(new_name()), Recording(earlier.kontiki)
        return lockstep.play(steps, *sides, self.accepted, PATIENCE_SECONDS)


@contextlib.contextmanager
def start_pair(family: str, accepted: Sequence[Accepted]) -> Generator[Pair]:
    with start_upstream(family) as upstream_plane, start_kontiki(family) as kontiki_plane:
        yield Pair(upstream_plane, kontiki_plane, accepted)
