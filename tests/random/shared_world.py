"""One watch for each kind, whose objects are distributed to the plays, and a probe for the delay of the controllers."""

import collections
import re
import threading
import time

from lockstep import Json
from trees import dig, stable
from world import Api, World

KINDS = (
    *('Pod', 'Node', 'Deployment', 'ReplicaSet', 'ReplicationController', 'StatefulSet', 'DaemonSet', 'Job'),
    *('ControllerRevision', 'Service', 'Endpoints', 'EndpointSlice', 'PodDisruptionBudget', 'ResourceQuota'),
    *('PersistentVolumeClaim', 'PersistentVolume'),
)
PLAY = re.compile(r'play\d+')
# Whether endpoints have this annotation depends on how many changes one write of the controller covers.
TRIGGER_TIME = 'endpoints.kubernetes.io/last-change-trigger-time'
PROBE_PAUSE_SECONDS = 0.4
# A play is at rest only if this many probes began and ended after its last change.
PROBES_AT_REST = 2


class Scope(World):
    """The objects of one play."""

    def __init__(self, api: Api) -> None:
        super().__init__(api)
        self.version = 0
        # For the uid of each object that has existed: its first resourceVersion and its last state.
        self.history: dict[str, tuple[int, Json]] = {}

    def see(self, kind: str, what: str, o: Json) -> None:
        o['kind'] = kind
        o['metadata'].pop('managedFields', None)
        o['metadata'].get('annotations', {}).pop(TRIGGER_TIME, None)
        with self.lock:
            key, uid = self.key(kind, o), o['metadata']['uid']
            self.history[uid] = self.history.get(uid, (int(o['metadata']['resourceVersion']),))[0], o
            before = self.live.pop(key, None)
            if what != 'DELETED':
                self.live[key] = o
            self.version += 1
            if what != 'MODIFIED' or stable(before) != stable(o):
                self.touch()

    def touch(self) -> None:
        self.changed = time.monotonic()

    def age(self, o: Json) -> int:
        return self.history[o['metadata']['uid']][0]


class SharedWorld(World):
    """On a machine under load, a second without a change does not show that the controllers have done their work.

    The probe changes a ReplicaSet again and again, and waits each time until the watch reports that its controller has
    seen the change. Time in which no probe succeeds does not count as quiet.
    """

    def __init__(self, api: Api) -> None:
        super().__init__(api)
        self.scopes: dict[str, Scope] = {}
        self.observed, self.progress, self.closed = 0, threading.Condition(), False
        self.probes: collections.deque[float] = collections.deque([0.0], PROBES_AT_REST)
        for kind in KINDS:
            self.watch(kind)
        self.probing = threading.Thread(target=self.probe)
        self.probing.start()

    def open(self, name: str) -> Scope:
        self.scopes[name] = Scope(self.api)
        return self.scopes[name]

    def forget(self, name: str) -> None:
        del self.scopes[name]

    def see(self, kind: str, what: str, o: Json) -> None:
        _, namespace, name = self.key(kind, o)
        if (kind, namespace, name) == ('ReplicaSet', 'default', 'probe'):
            with self.progress:
                self.observed = dig(o, 'status.observedGeneration') or 0
                self.progress.notify()
        elif (play := PLAY.match(namespace or name)) and (scope := self.scopes.get(play[0])):
            scope.see(kind, what, o)

    def quiet_seconds(self, scope: Scope) -> float:
        return time.monotonic() - scope.changed if self.probes[0] > scope.changed else 0

    def probe(self) -> None:
        labels = {'app': 'probe'}
        template = {'metadata': {'labels': labels}, 'spec': {'containers': [{'name': 'c', 'image': 'probe'}]}}
        spec = {'replicas': 0, 'selector': {'matchLabels': labels}, 'template': template}
        path = self.api.path('ReplicaSet', 'default')
        self.api('POST', path, {'metadata': {'name': 'probe'}, 'spec': spec})
        while not self.closed:
            began, patch = time.monotonic(), {'spec': {'minReadySeconds': self.observed + 1}}
            generation = dig(self.api('PATCH', f'{path}/probe', patch, 'application/merge-patch+json')[1], 'metadata.generation')
            with self.progress:
                while generation and self.observed < generation and not self.closed:
                    self.progress.wait()
            if generation:
                self.probes.append(began)
            time.sleep(PROBE_PAUSE_SECONDS)

    def close(self) -> None:
        with self.progress:
            self.closed = True
            self.progress.notify()
        self.probing.join()
