"""Chooses the steps and the commands of a seed.

A seed has two or three themes, so that its few steps meet each other. Each choice has a random stream of its own, and
depends only on the names that the steps have written: the speed of the controllers does not change a history.
"""

import random

from commands import Command
from objects import (
    ACCOUNTS,
    CLAIMS,
    CONFIGMAPS,
    CRONJOBS,
    DAEMONS,
    DEPLOYMENTS,
    JOBS,
    NAMESPACES,
    PODS,
    PRIORITY_CLASSES,
    REPLICAS,
    SECRETS,
    SERVICES,
    SETS,
    STORAGE_CLASSES,
    VOLUMES,
    is_live,
)
from steps import NEIGHBOUR, VERSIONS

THEMES = ('owners', 'deployment', 'stateful_set', 'daemon_set', 'jobs', 'tokens', 'services', 'definitions')
# Everything that a long run must have done. judge.OUTCOMES has the results that it must have seen.
STEPS = (
    'create_namespace delete_namespace delete record_event put_settings put_part hold release put_deployment '
    'put_daemon_set put_stateful_set put_claim put_storage_class put_priority_class delete_pods expire_data start_job '
    'start_pod start_cron_job finish put_account put_token_secret put_session request_token put_service take_address '
    'create_definition put_widget add_version migrate drop_version'
)


def play(story, seed):
    Generator(story, seed).play()


class Generator:
    """Each theme has a method that begins it, `begin_THEME`, and one that takes a further step, `change_THEME`."""

    def __init__(self, story, seed):
        self.story, self.do, self.key, self.seed = story, story.do, story.key, seed
        self.random = random.Random(seed)
        self.themes = self.random.sample(THEMES, self.random.choice([1, 2, 2, 3]))
        self.uses = tuple(name for name in ('settings', 'claim', 'account', 'priority') if self.chance(0.35))

    def play(self):
        rounds = [self.random.randint(2, 4), *(self.random.randint(0, 2) for _ in range(self.random.randint(1, 2)))]
        self.story.lines.append(f'themes: {" ".join(self.themes)}')
        self.do('create_namespace')
        for theme in sorted(self.themes, key=lambda theme: theme == 'owners'):
            getattr(self, f'begin_{theme}')()
        self.first = len(self.story.marks) - 1
        for number, changes in enumerate(rounds):
            for step in range(changes):
                self.random = random.Random(f'{self.seed} {number} {step}')
                self.change()
            self.random = random.Random(f'{self.seed} {number}')
            self.story.command(self.command())
        self.story.end()

    def chance(self, share):
        return self.random.random() < share

    def pick(self, *choices):
        return self.random.choice(choices)

    def either(self, *actions):
        self.random.choice(actions)()

    def change(self):
        if not self.story.get(NAMESPACES, self.story.namespace):
            if self.chance(0.3):
                self.do('create_namespace')
        elif self.chance(0.06):
            self.do('delete_namespace')
        else:
            if self.chance(0.1):
                self.do('record_event')
            getattr(self, f'change_{self.pick(*self.themes)}')()

    def remove(self, resource, name, create):
        """Deletes an object, and perhaps replaces it by another of its name."""
        self.do('delete', self.key(resource, name), self.pick('Background', 'Background', 'Foreground', 'Orphan'))
        if self.chance(0.45):
            create()

    # Commands

    def command(self):
        story, whole = self.story, self.key(NAMESPACES, self.story.namespace)
        keys = sorted(key for key in story.steps.own if key.namespace != NEIGHBOUR)
        keys += sorted({key for key in story.world.log if key.resource in (CLAIMS, PODS) and '-db-' in f'-{key.name}'})
        keys.remove(whole)
        # An object that has changed since the beginning is more likely to differ.
        changed = [key for key in keys if story.world.log[key][-1].revision > story.marks[self.first]] or keys
        gone = [key for key in keys if key not in story.world.objects]
        # Most fields of a pod are immutable.
        live = [key for key in changed if is_live(story.world.objects.get(key)) and key.resource != PODS]
        verb = self.pick('restore', 'restore', 'restore', *['undelete'] * 3 * bool(gone), *['revert'] * 2 * bool(live))
        key = self.pick(*{'restore': changed, 'undelete': gone, 'revert': live}[verb])
        if verb != 'revert' and self.chance(0.85 if whole not in story.world.objects else 0.5 * (verb == 'restore')):
            key = whole
        elif self.chance(0.04):
            key = self.pick(whole, *keys)
        elif self.chance(0.08):
            # The log has these in the order of their creation, which their generated names do not have.
            made = [key for key in story.world.log if key.resource in (PODS, REPLICAS, VOLUMES, JOBS)]
            key = self.pick(*made or keys)
        moment = None if verb == 'undelete' and self.chance(0.6) else self.moment(key, verb)
        return Command(verb, key, moment, uses_api=verb != 'restore' and self.chance(0.9))

    def moment(self, key, verb):
        """Mostly the end of a step at which the object existed, and otherwise any revision or its time."""
        story, log = self.story, self.story.world.log[key]
        marks = sorted({*story.marks[:-1], *story.steps.moments})

        def existed(revision):
            return [change.what for change in log if change.revision <= revision][-1:] in (['created'], ['updated'])

        fitting = [mark for mark in marks if existed(mark)]
        last = (story.world.changes if key.resource == NAMESPACES else log)[-1].revision
        late = [mark for mark in fitting if story.marks[self.first] <= mark < last]
        revision = self.pick(
            *(late if late and self.chance(0.85) else fitting if fitting and self.chance(0.9) else marks)
        )
        later = story.world.since(revision)[:12]
        share, form = self.random.random(), self.random.random()
        if not later or form > 0.3:
            return revision
        change = later[int(share * len(later))]
        # The archive has times only for whole frames, and the frame of a recent time may be missing still.
        return change.time if form < 0.1 and verb != 'restore' else change.revision

    # Themes

    def begin_owners(self):
        self.do('put_settings')
        self.put_part()

    def put_part(self):
        owners = [
            (CONFIGMAPS, 'settings'),
            (DEPLOYMENTS, 'web'),
            (JOBS, 'once'),
            *[(self.story.steps.widgets, 'widget')] * 3,
        ]
        present = [self.key(*owner) for owner in owners if self.story.get(*owner)]
        resource = self.pick(CONFIGMAPS, CONFIGMAPS, SECRETS, CLAIMS)
        if present:
            self.do('put_part', resource, self.pick(*present), is_controlled=self.chance(0.5))

    def change_owners(self):
        part = self.key(CONFIGMAPS, 'part')

        def replace():
            self.do('put_settings')
            if self.chance(0.6):
                self.put_part()

        def hold():
            key = self.pick(part, self.key(CONFIGMAPS, 'settings'))
            self.do('hold', key)
            if self.chance(0.5):
                self.do('delete', key)
            if self.chance(0.3):
                self.do('release')

        self.either(
            lambda: self.do('put_settings'),
            self.put_part,
            *[lambda: self.remove(CONFIGMAPS, 'settings', replace)] * 3,
            lambda: self.do('delete', self.key(self.pick(CONFIGMAPS, SECRETS, CLAIMS), 'part')),
            hold,
        )

    def put_storage_class(self):
        self.do('put_storage_class', self.pick('Delete', 'Delete', 'Retain'))

    def needs(self):
        """The objects that the pods of this seed use, each with the step that writes it."""
        known = {
            'settings': [(CONFIGMAPS, 'settings', lambda: self.do('put_settings'))],
            'account': [(ACCOUNTS, 'robot', lambda: self.do('put_account'))],
            'priority': [(PRIORITY_CLASSES, self.story.namespace, lambda: self.do('put_priority_class'))],
            'claim': [
                (STORAGE_CLASSES, self.story.namespace, self.put_storage_class),
                (CLAIMS, 'data', lambda: self.do('put_claim')),
            ],
        }
        return [need for name in self.uses for need in known[name]]

    def begin_workload(self, put):
        for resource, name, create in self.needs():
            if not self.story.get(resource, name):
                create()
        put(is_bad=False)

    def change_workload(self, resource, name, put):
        def edit():
            put(is_bad=self.chance(0.4))

        def remove_need():
            if self.chance(0.6):
                self.do('delete', self.key(resource, name))
            if self.uses:
                self.remove(*self.pick(*self.needs()))

        self.either(
            edit, edit, lambda: self.remove(resource, name, edit), remove_need, lambda: self.do('delete_pods', name)
        )

    def put_deployment(self, is_bad):
        uses = tuple(name for name in self.uses if self.chance(0.85))
        self.do('put_deployment', self.pick(1, 1, 2), is_bad=is_bad, uses=uses)

    def begin_deployment(self):
        self.begin_workload(self.put_deployment)

    def change_deployment(self):
        self.change_workload(DEPLOYMENTS, 'web', self.put_deployment)

    def put_daemon_set(self, is_bad):
        self.do('put_daemon_set', is_bad=is_bad, uses=self.uses)

    def begin_daemon_set(self):
        self.begin_workload(self.put_daemon_set)

    def change_daemon_set(self):
        self.change_workload(DAEMONS, 'agent', self.put_daemon_set)

    def put_stateful_set(self, is_bad):
        policies = {name: self.pick('Retain', 'Retain', 'Delete') for name in ('when_deleted', 'when_scaled')}
        self.do('put_stateful_set', self.pick(1, 1, 2), is_bad=is_bad, **policies)

    def begin_stateful_set(self):
        self.put_storage_class()
        self.put_stateful_set(is_bad=False)

    def change_stateful_set(self):
        def edit():
            self.put_stateful_set(is_bad=self.chance(0.5))

        def lose_claim():
            self.either(lambda: self.do('delete', self.key(SETS, 'db')), lambda: None)
            self.do('delete', self.key(CLAIMS, self.pick('data-db-0', 'data-db-0', 'data-db-1')))
            self.either(lambda: self.do('delete_pods', 'db'), lambda: self.do('expire_data'), lambda: None)

        def replace_class():
            self.remove(STORAGE_CLASSES, self.story.namespace, self.put_storage_class)

        self.either(*[edit] * 4, *[lambda: self.remove(SETS, 'db', edit), lose_claim] * 2, replace_class)

    def begin_jobs(self):
        kinds = [(JOBS, 'once', 'start_job'), (PODS, 'task', 'start_pod'), (CRONJOBS, 'tick', 'start_cron_job')]
        self.runs = self.random.sample(kinds, self.pick(1, 1, 2))
        for resource, name, step in self.runs:
            self.do(step)
            if resource == PODS and self.chance(0.5):
                self.do('request_token', self.key(resource, name))

    def change_jobs(self):
        resource, name, step = self.pick(*self.runs)
        known = self.story.world.revision
        if self.chance(0.85):
            self.do('finish', name, self.pick(0, 0, 0, 1))
        if self.story.world.revision == known or self.chance(0.3):
            self.either(
                *[lambda: self.remove(resource, name, lambda: self.do(step))] * 3, lambda: self.do('delete_pods', name)
            )

    def begin_tokens(self):
        self.do('put_account')
        self.issue()

    def issue(self):
        if self.chance(0.65):
            self.do('put_token_secret')
        if self.chance(0.4):
            self.do('put_session')
            self.do('request_token', self.key(SECRETS, 'session'))
        else:
            self.do('request_token')

    def change_tokens(self):
        self.either(
            lambda: self.remove(ACCOUNTS, 'robot', self.begin_tokens),
            lambda: self.remove(SECRETS, 'robot', lambda: self.do('put_token_secret')),
            lambda: self.do('delete', self.key(SECRETS, 'robot')),
            lambda: self.remove(SECRETS, 'session', lambda: self.do('put_session')),
            self.issue,
        )

    def begin_services(self):
        self.do('put_service', self.pick('ClusterIP', 'NodePort'))

    def change_services(self):
        self.either(
            self.begin_services,
            lambda: self.remove(SERVICES, 'web', self.begin_services),
            lambda: self.do('take_address', self.pick('clusterIP', 'nodePort')),
        )

    def begin_definitions(self, version=VERSIONS[0]):
        self.do('create_definition', version)
        self.do('put_widget')
        self.do('put_widget', namespace=NEIGHBOUR)

    def change_definitions(self):
        steps = self.story.steps

        def upgrade():
            for step in ('add_version', 'migrate', 'drop_version')[: self.pick(1, 2, 3, 3, 3, 3)]:
                self.do(step)
            self.story.check_lists()

        def reinstall():
            self.do('delete', steps.definition)
            if self.chance(0.7):
                self.begin_definitions(self.pick(*VERSIONS[:2]))

        remove = [lambda: self.remove(steps.widgets, 'widget', lambda: self.do('put_widget'))] * 3
        self.either(*[upgrade] * 6, *remove, lambda: self.do('put_widget'), reinstall)
