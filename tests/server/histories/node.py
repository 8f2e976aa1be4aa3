"""Plays the only node: it starts and stops pods, and sets the data of deleted volumes aside."""

import datetime

import wait
from objects import (
    CLAIMS,
    CONFIGMAPS,
    PODS,
    VOLUMES,
    Key,
    annotation,
    at,
    has_ended,
    image,
    is_bad,
    is_terminating,
    needs,
    run_of,
    uid,
)
from server import SECONDS_MAX
from states import all_of, is_bound

NODE = Key('nodes', '', 'node')
UNUSED, KEPT, OWNER = (f'kontiki.local/{name}' for name in ('unused-volumes', 'deleted-volumes', 'owner'))


def timestamp(days_ago=0):
    time = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=days_ago)
    return time.strftime('%Y-%m-%dT%H:%M:%SZ')


def register(server):
    capacity = {'cpu': '4', 'memory': '8Gi', 'pods': '110'}
    ready = {'type': 'Ready', 'status': 'True', 'lastHeartbeatTime': timestamp(), 'lastTransitionTime': timestamp()}
    metadata = {'name': NODE.name, 'labels': {'kubernetes.io/hostname': NODE.name}}
    status = {'capacity': capacity, 'allocatable': capacity, 'conditions': [ready]}
    server.must('POST', '/api/v1/nodes', {'metadata': metadata, 'status': status})
    wait.until(lambda: not at(server.must('GET', f'/api/v1/nodes/{NODE.name}'), 'spec.taints'), SECONDS_MAX, server.log)


class Node:
    def __init__(self, world):
        self.world, self.server = world, world.server
        # The uids of the pods that run, each pod that was ever started, and the runs that have finished.
        self.running, self.starts, self.finished = set(), [], set()
        # The entries of the annotation KEPT, by volume.
        self.kept = {}

    def act(self):
        """Does what a node agent would do now, and returns whether it has written."""
        pods = [(key, pod) for key, pod in all_of(self.world.objects, PODS) if at(pod, 'spec.nodeName')]
        self.running &= {uid(pod) for _, pod in pods if not has_ended(pod)}
        wrote = [self.stop(key, pod) if is_terminating(pod) else self.start(key, pod) for key, pod in pods]
        return self.reclaim() or any(wrote)

    def start(self, key, pod):
        """A pod that the node does not run is started, whatever its status says, unless it has ended."""
        objects = self.world.objects
        mounts = [need for need in needs(key, pod) if need.resource in (CLAIMS, CONFIGMAPS)]
        can_mount = all(is_bound(objects, need) if need.resource == CLAIMS else need in objects for need in mounts)
        if has_ended(pod) or uid(pod) in self.running:
            return False
        if not can_mount:
            return at(pod, 'status.phase') != 'Pending' and self.report(key, pod, 'Pending', {'waiting': {}})
        self.running.add(uid(pod))
        self.starts.append((key, pod))
        state = {'waiting': {'reason': 'CrashLoopBackOff'}} if is_bad(pod) else {'running': {'startedAt': timestamp()}}
        return self.report(key, pod, 'Running', state)

    def stop(self, key, pod):
        if at(pod, 'metadata.finalizers') and not has_ended(pod):
            return self.end(key, pod, 137)
        if not at(pod, 'metadata.deletionGracePeriodSeconds'):
            return False
        options = {'gracePeriodSeconds': 0, 'preconditions': {'uid': uid(pod)}}
        self.server.send('DELETE', self.world.path(key), options)
        return True

    def finish(self, key, pod, code):
        self.finished.add(run_of(pod))
        self.end(key, pod, code)

    def end(self, key, pod, code):
        state = {'terminated': {'exitCode': code, 'startedAt': timestamp(), 'finishedAt': timestamp()}}
        return self.report(key, pod, 'Failed' if code else 'Succeeded', state)

    def report(self, key, pod, phase, state):
        is_ready = 'running' in state
        ready = {'type': 'Ready', 'status': str(is_ready), 'lastTransitionTime': timestamp()}
        container = {'name': 'main', 'image': image(pod), 'imageID': '', 'ready': is_ready, 'restartCount': 0}
        status = {
            'phase': phase,
            'podIP': at(pod, 'status.podIP', f'10.244.0.{len(self.starts) % 250 + 1}'),
            'conditions': [{'type': 'PodScheduled', 'status': 'True'}, ready],
            'containerStatuses': [container | {'state': state}],
        }
        patch = {'metadata': {'uid': uid(pod)}, 'status': status}
        code, answer = self.server.send('PATCH', f'{self.world.path(key)}/status', patch)
        if code == 200:
            self.world.remember(key, answer)
        else:
            # Only a pod that was deleted or replaced meanwhile refuses its status.
            assert code in (404, 409) or 'metadata.uid' in answer['message'], answer
        return True

    def reclaim(self):
        node = self.world.objects.get(NODE)
        if not annotation(node, UNUSED):
            return False
        for name in annotation(node, UNUSED).split(','):
            volume = self.world.objects.get(Key(VOLUMES, '', name))
            owner = (annotation(volume, OWNER) or '').split('/')[0]
            self.kept[name] = f'{name}/{owner}' if owner else name
        annotations = {UNUSED: None, KEPT: ','.join(self.kept.values())}
        metadata = {'resourceVersion': node['metadata']['resourceVersion'], 'annotations': annotations}
        self.server.send('PATCH', self.world.path(NODE), {'metadata': metadata})
        return True

    def expire(self):
        """Removes the data of the deleted volumes."""
        self.kept.clear()
        self.server.must('PATCH', self.world.path(NODE), {'metadata': {'annotations': {KEPT: None}}})
