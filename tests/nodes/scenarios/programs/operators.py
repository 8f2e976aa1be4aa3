"""operators.py FIRST..LAST: each seed plays the operator of one namespace, who takes an application back in time.

All seeds act side by side, one step in each round. A round ends with a moment to which later steps can return, and some
also with a backup of the cluster. At the end a node is lost and returns, and a copy of the cluster starts at a moment.
The keys are rotated and pruned in between.
The model has only what the operator has done.
"""

import json
import os
import random
import re
import shlex
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime

from states import Claim, Files, State
from wait import until

ROUNDS = 10
BACKUP_EVERY = 3
PATIENCE = 300
KONTIKI, FOLDER = os.environ['KONTIKI'], os.environ['FOLDER']
BACKUPS, CLUSTER = FOLDER + '/backups', os.path.basename(FOLDER)
BUSYBOX = os.environ['CACHE'] + '/images/busybox.tar'
LOST = 'agent-0'
INCOMPLETE, STILL_NEEDED = 3, 7
ROTATE_EVERY = 4

CLAIM = """---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: NAME},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: SIZE}}, dataSource: SOURCE}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: NAME}, spec: {selector: {matchLabels: {app: NAME}},
 template: {metadata: {labels: {app: NAME}}, spec: {securityContext: {runAsUser: 1001},
  volumes: [{name: v, persistentVolumeClaim: {claimName: NAME}}],
  containers: [{name: c, image: 'own:1', volumeMounts: [{name: v, mountPath: /v}],
   command: [sh, -c, 'trap exit TERM; sleep 9999 & wait']}]}}}}"""


def attempt(*words, stdin=None):
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE)


def run(*words, stdin=None, codes=(0,)):
    ended = attempt(*words, stdin=stdin)
    assert ended.returncode in codes, f'{shlex.join(words)}: {ended.returncode}: {ended.stdout}{ended.stderr}'
    return ended.stdout


def same(what, found, expected):
    assert found == expected, f'{what} is {found!r} instead of {expected!r}'


@dataclass
class Moment:
    time: str
    backup: str | None


@dataclass
class Application:
    state: State
    # The text of a ConfigMap, and the digest of the image.
    note: str
    image: str


class Operator:
    def __init__(self, seed, moments):
        self.random, self.namespace, self.moments = random.Random(seed), f'seed-{seed}', moments
        self.claim, self.note, self.image, self.pushes = Claim(), '', '', 0
        self.past, self.steps, self.failure, self.before_recovery = [], [], None, None
        self.kubeconfig, self.sources = os.environ['KUBECONFIG'], []

    def kubectl(self, *words, stdin=None):
        return run('kubectl', '--kubeconfig', self.kubeconfig, '-n', self.namespace, *words, stdin=stdin)

    def kontiki(self, *words, codes=(0,)):
        return run(KONTIKI, *words, '-n', self.namespace, codes=codes)

    def field(self, name, path):
        return self.kubectl('get', name, '-o', f'jsonpath={{{path}}}')

    def inside(self, command, pod='data-0'):
        def ask():
            words = ('--kubeconfig', self.kubeconfig, '-n', self.namespace, 'exec', pod, '--', 'sh', '-c', command)
            ended = attempt('kubectl', *words)
            return ended.returncode == 0 and ended

        return until(ask, PATIENCE, lambda: self.kubectl('events'), pause=1).stdout.strip()

    def place(self):
        """The volume of the claim and its node, once the pod runs."""
        self.inside('true')
        return self.field('pvc/data', '.spec.volumeName'), self.field('pod/data-0', '.spec.nodeName')

    def digest(self):
        return json.loads(self.kontiki('image', 'list', '-o', 'json'))['items'][0]['digest']

    def do(self, step, *arguments):
        if self.failure:
            return
        self.steps.append(step.__name__)
        try:
            step(self, *arguments)
        except AssertionError as error:
            self.failure = f'{self.namespace}: {", ".join(self.steps)}: {error}'
            print(self.failure, flush=True)
            self.kubectl('delete', 'namespace', self.namespace, '--ignore-not-found', '--wait=false')

    def play(self):
        kind = type(self)
        steps = [kind.write] * 4 + [kind.restore] * 3 + [kind.delete] * 3 + [kind.move, kind.move_and_delete] * 2
        steps += [kind.fill, kind.enlarge, kind.restore_by_name, kind.clone, kind.push, kind.create_again, kind.revert]
        self.do(self.random.choice(steps) if self.moments else kind.install)

    def remember(self, is_saved):
        if not self.failure:
            self.claim.step(self.claim.now, self.claim.now.files)
            self.claim.now.is_saved = is_saved
            self.past.append(Application(self.claim.now, self.note, self.image))

    def check(self):
        same('the data', self.inside('cat /v/text'), self.claim.now.text)
        same('the ConfigMap', self.field('configmap/note', '.data.text'), self.note)
        same('the image', self.digest(), self.image)
        size = self.field(f'pv/{self.claim.now.files.volume}', '.spec.capacity.storage')
        same('the size of the claim', self.field('pvc/data', '.spec.resources.requests.storage'), size)

        def used():
            return self.field('quota/storage', r'.status.used.requests\.storage')

        until(lambda: used() == size, PATIENCE, lambda: f'the quota counts {used()} for a volume of {size}', 1)

    def apply(self, name, size, source='null'):
        manifests = CLAIM.replace('NAME', name).replace('SIZE', size).replace('SOURCE', source)
        self.kubectl('apply', '-f', '-', stdin=manifests)

    def install(self):
        self.kubectl('create', 'namespace', self.namespace)
        self.kubectl('create', 'quota', 'storage', '--hard', 'requests.storage=200Mi')
        self.kubectl('create', 'configmap', 'note')
        self.push()
        self.create()

    def create(self):
        self.apply('data', '8Mi')
        self.claim.step(None, Files(*self.place(), ''))
        self.write()

    def create_again(self):
        self.remove('statefulset/data', 'pvc/data')
        self.create()

    def remove(self, *names):
        volume = f'pv/{self.claim.now.files.volume}'
        self.kubectl('delete', *names)
        until(lambda: not self.kubectl('get', volume, '--ignore-not-found'), PATIENCE, lambda: f'{volume} stays', 1)

    def push(self):
        self.pushes += 1
        self.kontiki('image', 'push', '--name', 'own:1', BUSYBOX if self.pushes % 2 else FOLDER + '/other.tar')
        self.image = self.digest()

    def write(self):
        self.note = f'step {len(self.claim.states)}'
        self.claim.write(self.note)
        self.inside(f'rm -f /v/log; echo {self.note} >/v/text')
        self.kubectl('patch', 'configmap/note', '-p', json.dumps({'data': {'text': self.note}}))

    def fill(self):
        self.write()
        self.inside('yes >/v/log; sync /v/log; true')

    def enlarge(self):
        self.grow()
        self.check()

    def grow(self):
        size = f'{int(self.field("pvc/data", ".spec.resources.requests.storage").removesuffix("Mi")) + 8}Mi'
        self.kubectl('patch', 'pvc/data', '-p', json.dumps({'spec': {'resources': {'requests': {'storage': size}}}}))
        volume = 'pv/' + self.field('pvc/data', '.spec.volumeName')
        self.kubectl('wait', volume, f'--for=jsonpath={{.spec.capacity.storage}}={size}', '--timeout=5m')
        # Some hosts enlarge ext4 only while no pod has it.
        self.kubectl('delete', 'pod/data-0')

    def move(self):
        self.kontiki('volume', 'move', 'data')
        self.claim.step(self.claim.now, Files(*self.place(), self.claim.now.text))
        self.check()

    def clone(self):
        size = self.field('pvc/data', '.spec.resources.requests.storage')
        self.apply('clone', size, '{kind: PersistentVolumeClaim, name: data}')
        same('the clone', self.inside('cat /v/text', 'clone-0'), self.claim.now.text)
        self.kubectl('delete', 'statefulset/clone', 'pvc/clone')

    def choose(self, rounds=None):
        """Operators mostly go back only a little."""
        chosen = max(self.random.choices(rounds or range(len(self.moments)), k=2))
        self.steps[-1] += f' to {chosen}'
        return self.moments[chosen], self.past[chosen]

    def revert(self):
        moment, then = self.choose()
        self.kontiki('revert', 'configmap/note', '--to', moment.time)
        self.note = then.note
        self.check()

    def delete(self):
        self.remove('namespace', self.namespace)
        way = self.random.choice(['undelete', 'restore', 'restore --volumes', 'restore --volumes'])
        self.steps[-1] += f' and {way}'
        moment, then = self.choose()
        last = self.claim.last_of(then.state.files.volume)
        self.claim.step(last, last.files)
        if way == 'restore --volumes':
            self.go_back(then, self.claim.best(then.state), '--at', moment.time, is_deleted=True)
            return
        said = self.kontiki(way, '--at', moment.time)
        self.note = then.note
        if way == 'restore':
            self.image = then.image
        elif self.image != then.image:
            # An undelete brings back the last data, and so the image that has written it.
            assert 'keeps its later image' in said, f'no warning names the earlier image: {said}'
        self.check()
        same('the source', self.source(said), f'node {last.files.node}, deleted data')

    def move_and_delete(self):
        self.move()
        self.write()
        self.delete()

    def restore(self):
        moment, then = self.choose()
        self.go_back(then, self.claim.best(then.state), '--at', moment.time)

    def restore_by_name(self):
        moment, then = self.choose(range(0, len(self.moments), BACKUP_EVERY))
        self.go_back(then, then.state, '--from', moment.backup, '--at', 'latest')

    def source(self, said):
        row = re.search(rf'^volume {self.namespace}/data +(.*?)  ', said, re.MULTILINE)
        assert row, f'the plan lacks the volume: {said}'
        self.sources.append((self.steps[-1].split()[0], re.sub('node .*, | [0-9a-f]{8}', '', row[1])))
        return row[1]

    def go_back(self, then, best, *flags, is_deleted=False):
        before = Application(self.claim.now, self.note, self.image)
        # Without a backup, a claim that keeps its data counts as left out.
        may_stay = not self.claim.saved(then.state) and (not best or best.files is before.state.files)
        said = self.kontiki('restore', '--volumes', *flags, codes=(0, INCOMPLETE) if may_stay else (0,))
        self.note, self.image = then.note, then.image
        self.follow(said, then.state, best or before.state)
        self.check()
        if self.claim.now.files is not before.state.files and self.random.random() < 0.5:
            self.steps[-1] += ' and undo'
            assert 'undo: kontiki' in said, f'the report has no undo: {said}'
            run(KONTIKI, *shlex.split(said.split('undo: kontiki')[1]))
            self.take(before.state)
            if not is_deleted:
                self.note, self.image = before.note, before.image
            self.check()

    def follow(self, said, moment, best):
        """Checks the data, and that the printed source has it. The claim then has the files of that source."""
        same('the data', self.inside('cat /v/text'), best.text)
        source = self.source(said)
        if source.startswith('backup'):
            saved = self.claim.saved(moment)
            same(f'the data of the {source}', saved and saved.text, best.text)
            self.claim.step(saved, Files(*self.place(), saved.text))
        elif source.endswith('old data'):
            assert best in best.files.shows, f'no node has that data: {said}'
            same('the source', source, f'node {best.files.node}, old data')
            self.take(best)
        else:
            same(f'the data of the source "{source}"', self.claim.now.text, best.text)

    def take(self, state):
        """Files that are at the place of the claim are used again, and others are copied."""
        place = self.place()
        is_there = (state.files.volume, state.files.node) == place
        self.claim.step(state, state.files if is_there else Files(*place, state.text))

    def recover(self, said):
        now = self.claim.now
        best = now.files.node == LOST and self.claim.best(now, LOST)
        if best:
            self.follow(said, now, best)
        self.before_recovery = best and now

    def undo_recovery(self, said):
        if self.before_recovery:
            undo = re.search(rf'^undo, once {LOST} is back: kontiki (.* {self.namespace} .*)', said, re.MULTILINE)
            assert undo, f'the report has no undo: {said}'
            words = (KONTIKI, *shlex.split(undo[1]))
            kept = f'node {LOST}, old data'
            until(lambda: kept in attempt(*words, '--dry-run').stdout, PATIENCE, lambda: f'no {kept}', 3)
            run(*words)
            self.take(self.before_recovery)
        self.check()

    def check_copy(self, chosen, copy):
        then = self.past[chosen]
        saved = self.claim.saved(then.state)
        self.kubeconfig = f'{os.path.dirname(FOLDER)}/{copy}/kubeconfig'
        same('the data of the copy', self.inside('cat /v/text || true'), saved.text if saved else '')
        same('the ConfigMap of the copy', self.field('configmap/note', '.data.text'), then.note)
        listed = json.loads(self.kontiki('image', 'list', '--local', copy, '-o', 'json'))
        same('the image of the copy', listed['items'][0]['digest'], then.image)


def end_round(number):
    backup = None
    if number % BACKUP_EVERY == 0:
        name = json.loads(run(KONTIKI, 'backup', 'create', '--volumes', BACKUPS, '-o', 'json'))['name']
        backup = f'{BACKUPS}/{name}.json'
    run('kubectl', 'create', 'configmap', f'round-{number}')
    asking = (KONTIKI, 'restore', f'configmap/round-{number}', '--from', BACKUPS, '--at', 'latest', '--dry-run')
    until(lambda: attempt(*asking).returncode == 0, PATIENCE, lambda: 'the archive lacks the round')
    return Moment(datetime.now(UTC).isoformat(), backup)


def rotate_the_keys():
    run(KONTIKI, 'secrets', 'rotate-key')
    run(KONTIKI, 'secrets', 'prune-keys', '--yes', codes=(0, STILL_NEEDED))


def kill_the_node():
    run(KONTIKI, 'local', 'kill', LOST, '--name', CLUSTER)
    # A recovery is refused while the host answers.
    run(KONTIKI, 'local', 'fault', 'partition', LOST, '--name', CLUSTER)
    # The controller writes the same after its grace period.
    unknown = {'status': {'conditions': [{'type': 'Ready', 'status': 'Unknown'}]}}
    run('kubectl', 'patch', 'node', LOST, '--subresource', 'status', '-p', json.dumps(unknown))


def restart_the_node():
    run(KONTIKI, 'local', 'fault', 'heal', LOST, '--name', CLUSTER)
    run(KONTIKI, 'local', 'restart', LOST, '--name', CLUSTER)


def lose_a_node(each):
    kill_the_node()
    said = run(KONTIKI, 'volume', 'recover', '--from-node', LOST, codes=(0, INCOMPLETE))
    each(Operator.recover, said)
    restart_the_node()
    each(Operator.undo_recovery, said)


def start_a_copy(each, moments, chosen):
    copy = CLUSTER + '-c'
    run(KONTIKI, 'backup', 'export-keys', FOLDER + '/keys')
    source = ('--from', BACKUPS, '--keys', FOLDER + '/keys', '--at', moments[chosen].time)
    try:
        run(KONTIKI, 'local', 'create', copy, '--offline', *source, '--image', BUSYBOX)
        each(Operator.check_copy, chosen, copy)
    finally:
        attempt(KONTIKI, 'local', 'delete', copy)


def main():
    first, last = map(int, sys.argv[1].split('..'))
    run(KONTIKI, 'backup', 'schedule', BACKUPS, '--every', '2m', '--volumes-every', 'never')
    moments = []
    operators = [Operator(seed, moments) for seed in range(first, last + 1)]
    with ThreadPoolExecutor(10) as pool:

        def each(step, *arguments):
            list(pool.map(lambda one: one.do(step, *arguments), operators))

        for number in range(ROUNDS):
            list(pool.map(Operator.play, operators))
            moments.append(end_round(number))
            for one in operators:
                one.remember(bool(moments[-1].backup))
            if number % ROTATE_EVERY == 1:
                rotate_the_keys()
        lose_a_node(each)
        start_a_copy(each, moments, random.Random(first).randrange(ROUNDS))
    failures = sum(bool(one.failure) for one in operators)
    for (step, source), count in sorted(Counter(source for one in operators for source in one.sources).items()):
        print(f'{step} from {source}: {count}')
    print(f'{failures} of {len(operators)} seeds have failed')
    sys.exit(bool(failures))


if __name__ == '__main__':
    main()
