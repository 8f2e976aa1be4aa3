"""Plays a controller scenario with the player of tests/upstream/settle, beside others on the same control plane.

A step has one verb of settle.py (create, patch, status, scale, delete, evict, cordon, uncordon, remove) or of
stepped_kubelets.py. `${ns}` is the name of the play: its namespace, and the beginning of the names of its cluster-wide
objects. `Pod/@APP/N` is pod number N among those with the label app=APP, in the order of their descriptions;
with the ending `/deleting`, only pods that are being deleted count, and otherwise only the others.
The result of a step is a snapshot, as in settle.py, without events.
"""

import collections
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from controller_objects import HOLD
from lockstep import Json, Step
from names import Names
from play import Play
from shared_world import KINDS, RESYNC, Scope, SharedWorld
from stepped_kubelets import SteppedKubelets
from trees import tidy
from world import Api

PICK = re.compile(r'Pod/@(\w+)/(\d+)(/deleting)?')
WORKLOADS = ('Deployment', 'ReplicaSet', 'ReplicationController', 'StatefulSet', 'DaemonSet', 'Job')
# The order in which a finished play loses the objects that would keep the controllers busy.
REMOVED = (
    *WORKLOADS,
    *('ResourceQuota', 'PodDisruptionBudget', 'Pod', 'Node', 'PersistentVolumeClaim', 'PersistentVolume'),
)
# Nodes are not ready after 40 seconds without a lease.
LEASE_SECONDS = 16
MERGE = 'application/merge-patch+json'


class ControllerPlane:
    def __init__(self, kubeconfig: str) -> None:
        self.api = Api(kubeconfig)
        self.api.discover()
        self.world = SharedWorld(self.api)
        self.plays: set[ControllerSide] = set()
        # Controllers evict no pods while no node of the cluster is ready.
        self.anchor = SteppedKubelets(Scope(self.api))
        self.anchor.add('anchor', {'taints': [{'key': 'anchor', 'effect': 'NoSchedule'}]})
        self.closed = threading.Event()
        self.beating = threading.Thread(target=self.beat)
        self.beating.start()

    def open(self, name: str) -> ControllerSide:
        side = ControllerSide(self, name)
        self.plays.add(side)
        return side

    def beat(self) -> None:
        with ThreadPoolExecutor(16) as pool:
            while not self.closed.wait(1):
                for kubelets in [self.anchor, *(side.kubelets for side in list(self.plays))]:
                    for name in kubelets.due_leases(LEASE_SECONDS):
                        pool.submit(kubelets.lease, name)

    def close(self) -> None:
        self.closed.set()
        self.beating.join()
        self.world.close()


class ControllerSide(Play):
    def __init__(self, plane: ControllerPlane, name: str) -> None:
        self.plane, self.scope = plane, plane.world.open(name)
        super().__init__(self.scope, SteppedKubelets(self.scope), name, {'show': KINDS})
        self.described: tuple[int, dict[str, list[tuple[str, str]]]] = (-1, {})
        self.create({'kind': 'Namespace', 'metadata': {'name': name}})
        # Whether this request or the controller creates the account, it exists afterwards.
        self.api('POST', self.api.path('ServiceAccount', name), {'metadata': {'name': 'default'}})

    def take(self, step: Step) -> None:
        self.answers = []
        text = json.dumps({key: value for key, value in step.items() if key not in ('wait', 'unseen', 'setup')})
        step = json.loads(PICK.sub(self.pick, text.replace('${ns}', self.name)))
        if 'Pod/@' in json.dumps(step):
            return
        acted = self.kubelets.step(step)
        if acted is None:
            self.step(step)
        if acted is not False:
            self.scope.touch()

    def pick(self, match: re.Match[str]) -> str:
        pods = [
            name
            for title, group in sorted(self.describe().items())
            for text, name in group
            if title.startswith('Pod ')
            and json.loads(text).get('labels', {}).get('app') == match[1]
            and json.loads(text).get('deleting', False) == bool(match[3])
        ]
        return f'Pod/{pods[int(match[2]) % len(pods)]}' if pods else match[0]

    def quiet_seconds(self) -> float:
        return self.plane.world.quiet_seconds(self.scope) if self.kubelets.are_noticed() else 0

    def resync(self) -> None:
        with self.scope.lock:
            keys = [key for key in self.scope.live if key[0] in (*WORKLOADS, 'PodDisruptionBudget')]
        for key in keys:
            self.api('PATCH', self.api.path(*key), {'metadata': {'labels': {RESYNC: str(time.time_ns())}}}, MERGE)
        self.scope.touch()

    def result(self) -> Json:
        result: Json = {}
        for title, group in self.describe().items():
            counts = collections.Counter(text for text, _ in group)
            for at, (text, count) in enumerate(counts.items()):
                result[title + f' #{at + 1}' * (at > 0)] = json.loads(text) | ({'number': count} if count > 1 else {})
        if self.answers:
            answers = self.rename()([answer.replace(': ', ' ') for answer in self.answers])
            result['answers'] = [answer.replace(self.name, '${ns}') for answer in answers]
        return result

    def rename(self) -> Names:
        with self.scope.lock:
            return Names([seen for _, seen in sorted(self.scope.history.values(), key=lambda entry: entry[0])])

    def describe(self) -> dict[str, list[tuple[str, str]]]:
        """For each title in a snapshot, the sorted descriptions of its objects with their real names."""
        with self.scope.lock:
            version, live = self.scope.version, sorted(self.scope.live.values(), key=self.scope.age)
            if version == self.described[0]:
                return self.described[1]
            rename = self.rename()
        groups = collections.defaultdict(list)
        for found in live:
            name = found['metadata']['name']
            renamed = rename(json.dumps(self.view(found))).replace(self.name, '${ns}')
            text = json.dumps(tidy(json.loads(renamed)), sort_keys=True)
            # The scheduler counts the nodes of the other plays.
            text = re.sub(r'(False Unschedulable)(\\.|[^"\\])*', r'\1', text)
            groups[f'{found["kind"]} {rename(name)}'.replace(self.name, '${ns}')].append((text, name))
        for group in groups.values():
            group.sort(key=lambda entry: entry[0])
        self.described = version, dict(groups)
        return self.described[1]

    def close(self) -> None:
        self.plane.plays.discard(self)
        with self.scope.lock:
            live = dict(self.scope.live)
        for kind in filter({kind for kind, _, _ in live}.__contains__, REMOVED):
            selector = f'?labelSelector=play%3D{self.name}' * (kind in ('Node', 'PersistentVolume'))
            options = {'gracePeriodSeconds': 0, 'propagationPolicy': 'Background'}
            self.api('DELETE', self.api.path(kind, self.name) + selector, options)
        for key, found in live.items():
            if HOLD in found['metadata'].get('finalizers', []):
                self.api('PATCH', self.api.path(*key), {'metadata': {'finalizers': None}}, MERGE)
        self.plane.world.forget(self.name)
