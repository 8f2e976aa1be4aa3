"""mishaps.py FIRST..LAST: the operators of operators.py take their data back while things go wrong.

Their commands overlap, their claims are created again and enlarged, and the destination loses files. For all of them at
once, the destination is away, a node is lost, another tenant deletes many claims, the nodes give up what they keep, the
keys are rotated and pruned, and the disk is nearly full. The server is killed during their large restores.

No model can tell which state is the best one then. The rules are therefore these:

- After exit code 0, the claim has the data that it had at the time in the plan. After any other, its data is as before.
- An undo gives the data that its command has replaced, and never uses a backup.
- A command fails only for a reason that the operator knows. A backup that has just succeeded can be restored.
- A restore or an undelete whose server is killed changes nothing, or becomes complete by itself.
"""

import base64
import glob
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime

from neighbor import delete_claims
from operators import (
    BACKUPS,
    BUSYBOX,
    CLUSTER,
    KONTIKI,
    LOST,
    PATIENCE,
    Moment,
    Operator,
    attempt,
    kill_the_node,
    restart_the_node,
    rotate_the_keys,
    run,
    same,
)
from wait import until

NEVER = datetime.max.replace(tzinfo=UTC)
# One more than a node lists.
NEIGHBOR_CLAIMS = 101
SERVER = 'server-0'
# Together they exceed one transaction.
BULK_SECRETS, BULK_BYTES = 24, 700_000
WAYS_BACK = ['restore --volumes', 'undelete', 'restore']
FILLER = os.environ['DISK'] + '/filler'
# This is too little for the history, and leaves room for a few volumes beside what the store and the backups keep free.
NEARLY_FULL_BYTES = 220 << 20


def now() -> datetime:
    return datetime.now(UTC)


def parse_time(text: str) -> datetime:
    seconds, _, fraction = text.removesuffix('Z').partition('.')
    return datetime.fromisoformat(f'{seconds}.{fraction:0<6.6}+00:00')


@dataclass
class Period:
    """The claim may have had this text between these times. Periods overlap while a command runs."""

    text: str
    began: datetime
    ended: datetime = NEVER


@dataclass
class Outcome:
    """What a command has reported about one claim."""

    code: int
    said: str
    source: str = 'none'
    time: datetime | None = None
    undo: str | None = None

    @classmethod
    def of(cls, ended, namespace: str) -> 'Outcome':
        outcome = cls(ended.returncode, ended.stderr.strip()[-400:])
        report = json.loads(ended.stdout or '{}')
        for row in report.get('plan', []):
            if row['part'] == f'volume {namespace}/data':
                outcome.source = row['source']
                outcome.time = row['time'] and parse_time(row['time'])
        # A recovery has a line for each claim.
        lines = report.get('undo', [])
        lines = [lines] if isinstance(lines, str) else lines
        outcome.undo = next((line for line in lines if f'--volumes -n {namespace} ' in line), None)
        return outcome

    def undo_revision(self) -> int:
        assert self.undo, f'the report has no undo: {self}'
        return int(re.findall(r'rev:(\d+)', self.undo)[0])

    @property
    def has_replaced(self) -> bool:
        return self.source not in ('none', 'present data')


@dataclass
class Undo:
    line: str
    # The data that its command has replaced.
    texts: set[str]


class UnluckyOperator(Operator):
    def __init__(self, seed: int, moments: list[Moment]) -> None:
        super().__init__(seed, moments)
        self.seed = seed
        self.periods: list[Period] = []
        self.undos: list[Undo] = []
        self.counts: Counter[str] = Counter()
        self.has_lost_a_file = False
        self.must_try_the_next_backup = False
        self.latest_undo: Undo | None = None

    @property
    def text(self) -> str:
        return self.periods[-1].text

    def play(self) -> None:
        kind = type(self)
        steps = [kind.restore, kind.overlap, kind.undo_an_earlier_command, kind.lose_a_file] * 2
        steps += [kind.create_again, kind.enlarge, kind.move]
        self.do(self.random.choice(steps))

    def read(self) -> str:
        """The text names the state. All backups of a volume share the bulk, which never changes."""
        return self.inside('cd /v; md5sum -cs sum && cat text || echo damaged')

    def note_text(self, text: str, began: datetime) -> None:
        if self.periods:
            self.periods[-1].ended = now()
        self.periods.append(Period(text, began))

    def texts_at(self, time: datetime) -> set[str]:
        return {period.text for period in self.periods if period.began <= time <= period.ended}

    def install(self) -> None:
        self.kubectl('create', 'namespace', self.namespace)
        self.kontiki('image', 'push', '--name', 'own:1', BUSYBOX)
        self.create()

    def create(self) -> None:
        self.apply('data', self.random.choice(['4Mi', '8Mi', '16Mi']))
        self.inside('cd /v; head -c 300k /dev/urandom >bulk; md5sum bulk >sum')
        self.write()

    def create_again(self) -> None:
        self.kubectl('delete', 'statefulset/data', 'pvc/data')
        self.create()

    def write(self) -> None:
        began = now()
        text = f'state {len(self.periods)}'
        self.inside(f'echo {text} >/v/text; sync /v/text')
        self.note_text(text, began)

    def enlarge(self) -> None:
        self.grow()
        same('the data', self.read(), self.text)

    def move(self) -> None:
        self.kontiki('volume', 'move', 'data')
        same('the data', self.read(), self.text)

    def lose_a_file(self) -> None:
        volume = self.field('pvc/data', '.spec.volumeName')
        packs = sorted(glob.glob(f'{BACKUPS}/volumes/{volume}/data/*/*'), key=os.path.getsize)
        # The largest one has the bulk.
        chosen = self.random.choice([1, self.random.random()])
        if packs:
            os.remove(packs[round(chosen * (len(packs) - 1))])
            self.has_lost_a_file = self.must_try_the_next_backup = True

    def command(self, *words: str) -> Outcome:
        return Outcome.of(attempt(KONTIKI, *words, '-o', 'json'), self.namespace)

    def restore_to(self, *flags: str) -> Outcome:
        return self.command('restore', '--volumes', '-n', self.namespace, 'pvc/data', *flags)

    def choose_time(self) -> str:
        return self.random.choice([moment.time for moment in self.moments if moment.backup])

    def promised(self, outcome: Outcome) -> set[str]:
        """The texts that the claim may have after a command."""
        self.counts[re.sub('node .*, | [0-9a-f]{8}', '', outcome.source)] += 1
        if not outcome.has_replaced:
            assert outcome.code or outcome.source != 'none', f'the plan lacks the volume: {outcome}'
            return {self.text}
        assert outcome.time, f'the plan names no time: {outcome}'
        return self.texts_at(outcome.time)

    def expect(self, texts: set[str], outcomes: list[Outcome], began: datetime) -> None:
        found = self.read()
        assert found in texts, f'the data is {found!r} instead of one of {sorted(texts)} after {outcomes}'
        self.note_text(found, began)

    def follow_plan(self, outcome: Outcome, began: datetime) -> Undo | None:
        """Checks the data against the plan, and keeps the undo for a later step."""
        before = self.text
        self.expect(self.promised(outcome), [outcome], began)
        if not outcome.has_replaced:
            return None
        assert outcome.undo, f'the report has no undo: {outcome}'
        self.undos.append(Undo(outcome.undo, {before}))
        return self.undos[-1]

    def may_fail(self) -> bool:
        return self.has_lost_a_file or not os.path.exists(BACKUPS) or os.path.exists(FILLER)

    def restore(self) -> None:
        self.restore_and_keep_the_undo()
        if self.random.random() < 0.5:
            self.undo_the_latest_command()

    def restore_and_keep_the_undo(self) -> None:
        self.write()
        time = self.choose_time()
        began = now()
        outcome = self.restore_to('--at', time)
        assert outcome.code == 0 or self.may_fail(), f'the restore has failed: {outcome}'
        assert outcome.code == 0 or not outcome.has_replaced, f'a failed restore has replaced data: {outcome}'
        assert not outcome.time or outcome.time <= datetime.fromisoformat(time), f'later than {time}: {outcome}'
        self.latest_undo = self.follow_plan(outcome, began)

    def try_the_new_backup(self) -> None:
        self.must_try_the_next_backup = False
        saved = self.text
        self.write()
        began = now()
        outcome = self.restore_to('--from', self.moments[-1].backup, '--at', 'latest')
        assert outcome.code == 0, f'a backup that has succeeded cannot be restored: {outcome}'
        self.follow_plan(outcome, began)
        same('the data of the backup', self.text, saved)

    def undo_the_latest_command(self) -> None:
        if self.latest_undo:
            outcome = self.undo(self.latest_undo)
            assert outcome.code == 0 and outcome.has_replaced, f'the undo has not taken place: {outcome}'

    def undo_an_earlier_command(self) -> None:
        if self.undos:
            self.undo(self.random.choice(self.undos))

    def undo(self, undo: Undo) -> Outcome:
        began = now()
        outcome = self.command(*shlex.split(undo.line)[1:])
        assert not outcome.source.startswith('backup'), f'the undo has used a backup: {outcome}'
        self.follow_plan(outcome, began)
        if outcome.has_replaced:
            assert self.text in undo.texts, f'the undo gives {self.text!r} instead of one of {sorted(undo.texts)}'
        return outcome

    def overlap(self) -> None:
        """A restore runs together with another one, or with a move."""
        self.write()
        began = now()
        volume = self.field('pvc/data', '.spec.volumeName')
        dataset = self.field(f'pv/{volume}', '.spec.local.path')
        with_move = self.random.random() < 0.25
        self.steps[-1] += ' with a move' if with_move else ' with a restore'
        times = [self.choose_time() for _ in range(1 if with_move else 2)]

        with ThreadPoolExecutor() as pool:
            if with_move:
                pool.submit(self.command, 'volume', 'move', '-n', self.namespace, 'data')
            outcomes = list(pool.map(lambda time: self.restore_to('--at', time), times))

        assert any(one.code == 0 for one in outcomes) or self.may_fail(), f'all restores have failed: {outcomes}'
        done = [one for one in outcomes if one.has_replaced]
        promised = {text for one in done for text in self.promised(one)}
        before = self.text
        self.periods[-1:-1] = [Period(text, began, now()) for text in promised]
        self.expect(promised or {before}, outcomes, began)

        for one in sorted(done, key=Outcome.undo_revision):
            # On a busy machine, one command may begin only after the other has replaced the data.
            path = f'/api/v1/persistentvolumes/{volume}?at=rev:{one.undo_revision()}'
            then = json.loads(run('kubectl', 'get', '--raw', path))
            has_overlapped = with_move or then['spec']['local']['path'] == dataset
            self.undos.append(Undo(str(one.undo), {before} if has_overlapped else promised))

        if done:
            self.latest_undo = self.undos[-1]
            self.undo_the_latest_command()

    def survive_a_crash(self, way: str) -> None:
        """Deletes a large namespace, and kills the server that brings it back."""
        bulk = {f'bulk-{n}': base64.b64encode(self.random.randbytes(BULK_BYTES)).decode() for n in range(BULK_SECRETS)}
        for name, text in bulk.items():
            secret = {'apiVersion': 'v1', 'kind': 'Secret', 'metadata': {'name': name}, 'data': {'bulk': text}}
            self.kubectl('create', '-f', '-', stdin=json.dumps(secret))

        self.write()
        saved, moment = self.text, now().isoformat()
        backup = json.loads(run(KONTIKI, 'backup', 'create', '--volumes', BACKUPS, '-o', 'json'))['name']
        self.write()
        self.remove_namespace()
        rotate_the_keys()

        source = ('--from', f'{BACKUPS}/{backup}.json', '--at', 'latest') if '--volumes' in way else ('--at', moment)
        words = (KONTIKI, *way.split(), '-n', self.namespace, *source)
        began = now()
        self.kill_the_server_during(words)

        if not self.kubectl('get', 'namespace', self.namespace, '--ignore-not-found'):
            self.counts['a repeated command'] += 1
            run(*words)

        def missing() -> list[str]:
            found = json.loads(self.kubectl('get', 'secrets', '-o', 'json'))['items']
            texts = {secret['metadata']['name']: secret['data']['bulk'] for secret in found}
            return [name for name in bulk if texts.get(name) != bulk[name]]

        same('the list of missing Secrets', missing(), [])
        self.expect({saved if '--volumes' in way else self.text}, [], began)
        self.kubectl('delete', 'secrets', '--all')
        self.latest_undo = None

    def remove_namespace(self) -> None:
        volume = 'pv/' + self.field('pvc/data', '.spec.volumeName')
        self.kubectl('delete', 'namespace', self.namespace)
        until(lambda: not self.kubectl('get', volume, '--ignore-not-found'), PATIENCE, lambda: f'{volume} stays', 1)

    def kill_the_server_during(self, words: tuple[str, ...]) -> None:
        """The journal exists before any object is written, and the namespace is the first of these."""
        of_journal = ('configmaps', '-n', 'kube-system', '-l', 'kontiki.local/journal')
        of_namespace = ('namespaces', '--field-selector', f'metadata.name={self.namespace}')
        sign = self.random.choice([of_journal, of_namespace, of_namespace])
        self.steps[-1] += f' of {" ".join(words[1:3])} at the {sign[0]}'

        watching = ('kubectl', 'get', *sign, '--watch', '-o', 'name', f'--request-timeout={PATIENCE}s')
        with subprocess.Popen(watching, stdout=subprocess.PIPE) as watch:
            with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as command:
                has_begun = watch.stdout and watch.stdout.readline()
                run(KONTIKI, 'local', 'kill', SERVER, '--name', CLUSTER)
                command.kill()
            watch.kill()

        run(KONTIKI, 'local', 'restart', SERVER, '--name', CLUSTER)
        assert has_begun, 'the command has written nothing'
        self.counts['a journal after a crash'] += bool(run('kubectl', 'get', *of_journal, '-o', 'name'))
        # It fails if the restore had not begun.
        attempt(KONTIKI, 'volume', 'wait')

    def recover(self, ended, began: datetime) -> None:
        outcome = Outcome.of(ended, self.namespace)
        self.latest_undo = None
        if outcome.has_replaced:
            self.latest_undo = self.follow_plan(outcome, began)
        if self.latest_undo:
            assert self.undo(self.latest_undo).code != 0, 'the undo has succeeded without the lost node'

    def undo_recovery(self) -> None:
        if self.latest_undo:
            words = (KONTIKI, *shlex.split(self.latest_undo.line)[1:], '--dry-run')
            until(lambda: 'old data' in attempt(*words).stdout, PATIENCE, lambda: f'{LOST} reports no data', 3)
        self.undo_the_latest_command()
        same('the data', self.read(), self.text)


def back_up(operators: list[UnluckyOperator], moments: list[Moment], each) -> None:
    name = json.loads(run(KONTIKI, 'backup', 'create', '--volumes', BACKUPS, '-o', 'json'))['name']
    moments.append(Moment(now().isoformat(), f'{BACKUPS}/{name}.json'))
    each(UnluckyOperator.try_the_new_backup, among=[one for one in operators if one.must_try_the_next_backup])


def lose_a_node(each) -> None:
    each(UnluckyOperator.write)
    began = now()
    kill_the_node()
    ended = attempt(KONTIKI, 'volume', 'recover', '--from-node', LOST, '-o', 'json')
    each(UnluckyOperator.recover, ended, began)
    restart_the_node()
    each(UnluckyOperator.undo_recovery)


def let_kept_data_expire() -> None:
    listed = r'jsonpath={.items[*].metadata.annotations.kontiki\.local/kept-copies}'
    run(KONTIKI, 'config', 'set', 'deleted-volumes-age=0')
    until(lambda: not run('kubectl', 'get', 'nodes', '-o', listed).strip(), PATIENCE, lambda: 'data is kept', 3)
    run(KONTIKI, 'config', 'unset', 'deleted-volumes-age')


def fill_the_disk() -> None:
    free = shutil.disk_usage(os.path.dirname(FILLER)).free
    run('fallocate', '--length', str(free - NEARLY_FULL_BYTES), FILLER)


def main() -> None:
    first, last = map(int, sys.argv[1].split('..'))
    moments: list[Moment] = []
    operators = [UnluckyOperator(seed, moments) for seed in range(first, last + 1)]
    with ThreadPoolExecutor(10) as pool:

        def each(step, *arguments, among: list[UnluckyOperator] = operators) -> None:
            list(pool.map(lambda one: one.do(step, *arguments), among))

        def play_a_round() -> None:
            list(pool.map(UnluckyOperator.play, operators))

        each(UnluckyOperator.install)
        for _ in range(2):
            back_up(operators, moments, each)
            play_a_round()
            rotate_the_keys()
            play_a_round()
        back_up(operators, moments, each)

        os.rename(BACKUPS, BACKUPS + '.away')
        play_a_round()
        os.rename(BACKUPS + '.away', BACKUPS)

        lose_a_node(each)

        each(UnluckyOperator.restore_and_keep_the_undo)
        delete_claims('neighbor', NEIGHBOR_CLAIMS)
        each(UnluckyOperator.undo_the_latest_command)

        let_kept_data_expire()
        each(UnluckyOperator.undo_an_earlier_command)

        for one in operators[: len(WAYS_BACK)]:
            one.do(UnluckyOperator.survive_a_crash, WAYS_BACK[one.seed % len(WAYS_BACK)])

        fill_the_disk()
        each(UnluckyOperator.restore_and_keep_the_undo)
        each(UnluckyOperator.undo_an_earlier_command)
        os.remove(FILLER)
        back_up(operators, moments, each)
        each(UnluckyOperator.try_the_new_backup)

    for source, count in sorted(sum((one.counts for one in operators), Counter()).items()):
        print(f'from {source}: {count}')
    failures = sum(bool(one.failure) for one in operators)
    print(f'{failures} of {len(operators)} seeds have failed')
    sys.exit(bool(failures))


main()
