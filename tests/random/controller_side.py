"""Plays a controller scenario with the player of tests/settle, beside other scenarios on the same control plane.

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
from concurrent.futures import ThreadPoolExecutor

from lockstep import Json, Step
from names import Names
from play import Play
from shared_world import KINDS, Scope, SharedWorld
from stepped_kubelets import SteppedKubelets
from trees import tidy
from world import Api

PICK = re.compile(r'Pod/@(\w+)/(\d+)(/deleting)?')
# The order in which a finished play loses the objects that would keep the controllers busy.
REMOVED = (
    *('Deployment', 'ReplicaSet', 'ReplicationController', 'StatefulSet', 'DaemonSet', 'Job'),
    *('Pod', 'Node', 'PersistentVolumeClaim'),
)
# Nodes are not ready after 40 seconds without a lease.
LEASE_SECONDS = 16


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

    def open(self, name: str) -> 'ControllerSide':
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
        return self.plane.world.quiet_seconds(self.scope)

    def result(self) -> Json:
        result: Json = {}
        for title, group in self.describe().items():
            counts = collections.Counter(text for text, _ in group)
            for at, (text, count) in enumerate(counts.items()):
                result[title + f' #{at + 1}' * (at > 0)] = json.loads(text) | ({'number': count} if count > 1 else {})
        if self.answers:
            result['answers'] = [self.rename()(answer.replace(': ', ' ')).replace(self.name, '${ns}') for answer in self.answers]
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
            text = json.dumps(tidy(rename(self.view(found))), sort_keys=True).replace(self.name, '${ns}')
            # The scheduler counts the nodes of the other plays.
            text = re.sub(r'(False Unschedulable)(\\.|[^"\\])*', r'\1', text)
            groups[f'{found["kind"]} {rename(name)}'.replace(self.name, '${ns}')].append((text, name))
        self.described = version, {title: sorted(group, key=lambda entry: entry[0]) for title, group in groups.items()}
        return self.described[1]

    def close(self) -> None:
        with self.scope.lock:
            kinds = {kind for kind, _, _ in self.scope.live}
        for kind in filter(kinds.__contains__, REMOVED):
            path = self.api.path(kind, self.name) + f'?labelSelector=play%3D{self.name}' * (kind == 'Node')
            self.api('DELETE', path, {'gracePeriodSeconds': 0, 'propagationPolicy': 'Background'})
        self.plane.plays.discard(self)
        self.plane.world.forget(self.name)
