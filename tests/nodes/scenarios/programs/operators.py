"""operators.py FIRST..LAST: each seed plays the operator of one namespace, who changes a volume and takes it back.

All seeds act side by side, one step in each round. A round ends with a moment to which later steps can return, and some
also with a backup of the cluster. The model has only what the operator has done, and the rules of
docs/operate/volume-operations.md.
"""

import json
import os
import random
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timezone

from wait import until

ROUNDS = 10
BACKUP_EVERY = 3
PATIENCE = 300
KONTIKI = os.environ['KONTIKI']
BACKUPS = os.environ['FOLDER'] + '/backups'


def attempt(*words, stdin=None):
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE)


def run(*words, stdin=None):
    ended = attempt(*words, stdin=stdin)
    assert ended.returncode == 0, f'{shlex.join(words)}: {ended.stdout}{ended.stderr}'
    return ended.stdout


@dataclass(eq=False)
class Data:
    """The files of the volume on one node. The node keeps them after they are deleted or replaced."""

    text: str
    changed_in: int
    moves: int


@dataclass
class Moment:
    time: str
    backup: str | None


class Operator:
    def __init__(self, seed, moments):
        self.random, self.namespace, self.moments = random.Random(seed), f'seed-{seed}', moments
        self.data, self.mebibytes = Data('', 0, 0), 8
        # The data that the volume had at each moment, and its text then.
        self.past = []
        self.steps, self.failure = [], None

    def kubectl(self, *words, stdin=None):
        return run('kubectl', '-n', self.namespace, *words, stdin=stdin)

    def inside(self, command):
        def ask():
            ended = attempt('kubectl', '-n', self.namespace, 'exec', 'db-0', '--', 'sh', '-c', command)
            return ended.returncode == 0 and ended

        return until(ask, PATIENCE, lambda: self.kubectl('events'), pause=1).stdout.strip()

    def play(self):
        steps = [self.write] * 4 + [self.restore] * 2 + [self.delete] * 3
        steps += [self.fill, self.enlarge, self.move, self.restore_by_name]
        step = self.random.choice(steps) if self.moments else self.install
        self.steps.append(step.__name__)
        try:
            step()
            self.check()
            self.past.append((self.data, self.data.text))
        except AssertionError as error:
            self.failure = f'{self.namespace}: {", ".join(self.steps)}: {error}'
            self.kubectl('delete', 'namespace', self.namespace, '--ignore-not-found')

    def check(self):
        found = self.inside('cat /v/text')
        assert found == self.data.text, f'the volume has {found!r} instead of {self.data.text!r}'
        size = self.kubectl('get', 'pvc/data', '-o', 'jsonpath={.spec.resources.requests.storage}')
        assert size == f'{self.mebibytes}Mi', f'quotas count {size} for a volume of {self.mebibytes}Mi'

    def install(self):
        self.kubectl('create', 'namespace', self.namespace)
        image = 'busybox:1.36'
        if self.random.random() < 0.5:
            image, archive = 'own:1', os.environ['CACHE'] + '/images/busybox.tar'
            run(KONTIKI, 'image', 'push', '-n', self.namespace, '--name', image, archive)
        manifests = """---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Mi}}}}
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}},
 template: {metadata: {labels: {app: db}}, spec: {securityContext: {runAsUser: 1001},
  volumes: [{name: v, persistentVolumeClaim: {claimName: data}}],
  containers: [{name: c, image: 'IMAGE', volumeMounts: [{name: v, mountPath: /v}],
   command: [sh, -c, 'trap exit TERM; sleep 9999 & wait']}]}}}}"""
        self.kubectl('apply', '-f', '-', stdin=manifests.replace('IMAGE', image))
        self.write()

    def write(self):
        self.data.text, self.data.changed_in = f'round {len(self.moments)}', len(self.moments)
        self.inside(f'rm -f /v/log; echo {self.data.text} >/v/text')

    def fill(self):
        self.write()
        self.inside('yes >/v/log; sync /v/log; true')

    def enlarge(self):
        self.mebibytes += 8
        size = f'{self.mebibytes}Mi'
        self.kubectl('patch', 'pvc/data', '-p', json.dumps({'spec': {'resources': {'requests': {'storage': size}}}}))
        self.kubectl('wait', self.volume(), f'--for=jsonpath={{.spec.capacity.storage}}={size}', '--timeout=5m')
        # Some hosts enlarge ext4 only while no pod has it.
        self.kubectl('delete', 'pod/db-0')

    def volume(self):
        return 'pv/' + self.kubectl('get', 'pvc/data', '-o', 'jsonpath={.spec.volumeName}')

    def move(self):
        run(KONTIKI, 'volume', 'move', '-n', self.namespace, 'data')
        self.data = Data(self.data.text, len(self.moments), self.data.moves + 1)

    def delete(self):
        volume = self.volume()
        self.kubectl('delete', 'namespace', self.namespace)
        until(lambda: not self.kubectl('get', volume, '--ignore-not-found'), PATIENCE, lambda: f'{volume} stays', 1)
        way = self.random.choice(['undelete', 'restore', 'restore --volumes', 'restore --volumes'])
        self.steps[-1] += f' and {way}'
        if way == 'restore --volumes':
            self.restore(is_deleted=True)
        else:
            run(KONTIKI, way, '-n', self.namespace, '--at', self.moments[self.choose(range(len(self.moments)))].time)

    def choose(self, rounds):
        """Operators mostly go back only a little."""
        chosen = max(self.random.choices(rounds, k=2))
        self.steps[-1] += f' to {chosen}'
        return chosen

    def restore(self, is_deleted=False):
        chosen = self.choose(range(len(self.moments)))
        data, _ = self.past[chosen]
        is_on_same_node = (data.moves - self.data.moves) % 2 == 0
        is_kept = (is_deleted or data is not self.data) and is_on_same_node and data.changed_in <= chosen
        self.go_back(data if is_kept else self.from_backup(chosen), is_kept, '--at', self.moments[chosen].time)

    def restore_by_name(self):
        chosen = self.choose(range(0, len(self.moments), BACKUP_EVERY))
        self.go_back(self.from_backup(chosen), False, '--from', self.moments[chosen].backup, '--at', 'latest')

    def from_backup(self, moment):
        return Data(self.past[moment - moment % BACKUP_EVERY][1], len(self.moments), self.data.moves)

    def go_back(self, data, is_kept, *flags):
        said = run(KONTIKI, 'restore', '--volumes', '-n', self.namespace, *flags)
        before, self.data = self.data, data
        self.check()
        assert ('node has kept' in said) == is_kept, f'the report names the wrong source: {said}'
        if before is not data and self.random.random() < 0.5:
            self.steps[-1] += ' and undo'
            assert 'undo: kontiki' in said, f'the report has no undo: {said}'
            run(KONTIKI, *shlex.split(said.split('undo: kontiki')[1]))
            self.data = before


def end_round(number):
    backup = None
    if number % BACKUP_EVERY == 0:
        name = json.loads(run(KONTIKI, 'backup', 'create', '--volumes', BACKUPS, '-o', 'json'))['name']
        backup = f'{BACKUPS}/{name}.json'
    run('kubectl', 'create', 'configmap', f'round-{number}')
    asking = (KONTIKI, 'restore', f'configmap/round-{number}', '--at', 'latest', '--dry-run')
    until(lambda: attempt(*asking).returncode == 0, PATIENCE, lambda: 'the archive lacks the round')
    return Moment(datetime.now(timezone.utc).isoformat(), backup)


def main():
    first, last = map(int, sys.argv[1].split('..'))
    run(KONTIKI, 'backup', 'schedule', BACKUPS, '--every', '2m', '--volumes-every', 'never')
    moments = []
    operators = [Operator(seed, moments) for seed in range(first, last + 1)]
    with ThreadPoolExecutor(10) as pool:
        for number in range(ROUNDS):
            list(pool.map(Operator.play, [one for one in operators if not one.failure]))
            moments.append(end_round(number))
    failures = [one.failure for one in operators if one.failure]
    print(*failures, f'{len(failures)} of {len(operators)} seeds have failed', sep='\n')
    sys.exit(bool(failures))


main()
