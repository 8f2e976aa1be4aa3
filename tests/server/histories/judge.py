"""Compares what a command has reported with what happened until the controllers had settled.

A warning excuses only the object that it begins with and the dependents of that object, and only what its words say.
"""

import re

from commands import general
from objects import (
    ACCOUNTS,
    ADDRESSES,
    CLAIMS,
    EVENTS,
    NAMESPACES,
    PODS,
    REPLICAS,
    SECRETS,
    SERVICES,
    SETS,
    TOKEN_TYPE,
    UNREAD,
    VOLUMES,
    WORKLOADS,
    Key,
    at,
    content,
    family,
    has_ended,
    is_bad,
    is_custom,
    is_live,
    is_terminating,
    key_in,
    needs,
    owners,
    run_of,
    uid,
)
from server import Fault
from states import all_of, ancestors, busy_families, has_owner, is_bound, is_garbage, is_running, is_served, pods_of
from steps import NEIGHBOUR

# The words with which a warning announces each kind of thing.
WORDS = {
    'runs again': r'runs again|starts a Job at once',
    'deleted': r'is deleted by the garbage collector|will be deleted again',
    'controlled': r'(has|gets) the controller',
    'claims deleted': r'policy deletes',
    'left out': r'is left out, because|^stays, because',
    'not running': r'needs \S+, which |kubectl delete pod',
    'other volume': r'empty (volume|claim)|no longer has|was deleted|given to another|(asks|waits) for \S+/',
    'without owners': r'without its owners',
    'other address': r'gets another',
    'new token': r'gets a new token',
}
VERBS = ('restore', 'undelete', 'revert')
# Everything that a long run must have seen.
OUTCOMES = [
    *(f'{verb} {result}' for verb in VERBS for result in ('of an object', 'refused', 'with a revoked token')),
    *(f'{verb} of a namespace' for verb in VERBS[:2]),
    *(f'{verb} with a workload that runs' for verb in VERBS),
    *(f'effect {effect}' for effect in ('returns', 'changes', 'goes', 'stays')),
    *(f'warning: {kind}' for kind in WORDS),
    'advice followed',
    'dry run compared',
    'event kept',
    'finished run repeated',
    'claim back with its volume',
    'object back in another version',
    'workload stuck with a warning',
]


class Case:
    """One command. It is created before the command, and reads the present objects whenever it judges."""

    def __init__(self, story, command):
        self.story, self.world, self.command = story, story.world, command
        self.before, self.now, self.revision = dict(story.world.objects), story.world.objects, story.world.revision
        self.namespace, self.starts, self.finished = story.namespace, len(story.node.starts), set(story.node.finished)
        self.events = story.steps.events()
        # The revision after the dry run.
        self.previewed = None
        # What controllers owed before the command is not its effect, even if they do it only now.
        self.busy = busy_families(self.before)
        self.doomed = {key for key, tree in self.before.items() if is_terminating(tree) or is_garbage(self.before, key)}

    def conclude(self, preview, report):
        self.report = report
        self.effects = {key: effect for key, effect in report.effects.items() if key.resource != EVENTS}
        self.written = {key for key, effect in self.effects.items() if effect in ('returns', 'changes', 'goes')}
        self.restored = {key for key in self.written if self.effects[key] != 'goes'}
        self.said = []
        for warning in report.warnings:
            subject, _, text = warning.partition(' ')
            if '/' in subject:
                self.said.append((key_in(self.namespace, *subject.rstrip(':').split('/', 1)), text))
        # A controller that has written in between may have changed the answer.
        end = report.previous or self.world.revision
        self.is_compared = all(change.revision > end for change in self.changes())
        # Controllers may write events at any time.
        lines = sorted(line for line in set(preview.lines()) ^ set(report.lines()) if line[2:9] != 'events/')
        if self.is_compared and lines:
            raise Fault(
                'dry run', f'the reports differ in {[(line in preview.lines() and "dry", line) for line in lines]}'
            )
        for change in self.changes():
            is_excused = self.is_owed(change.key) or self.is_late_status(change)
            if change.revision <= self.previewed and self.is_primary(change.key) and not is_excused:
                raise Fault('dry run', f'it has {change.what} {change.key}, as {change.user}')

    def lasting_faults(self):
        """Raises a fault that has happened, and returns those that the controllers may still repair."""
        checks = (
            self.selection,
            self.returned,
            self.repetitions,
            self.unannounced,
            self.omitted,
            self.owners,
            self.untrue,
        )
        for check in checks:
            for fault in check():
                raise fault
        return [
            *self.removed(),
            *self.addresses(),
            *self.claims(),
            *self.stopped(self.expected_workloads()),
            *self.tokens(),
        ]

    def take_advice(self):
        """Returns the pods that the user should delete, and forgets these warnings."""
        advice = [re.search(r'kubectl delete pod -n (\S+) (\S+)', text) for _, text in self.said]
        self.said = [said for said, found in zip(self.said, advice, strict=True) if not found]
        return [Key(PODS, *found.groups()) for found in advice if found]

    def check_events(self):
        # The events of a namespace go with it.
        if not self.events or not is_live(self.before.get(Key(NAMESPACES, '', self.namespace))):
            return
        present = self.story.steps.events()
        for name, event in self.events.items():
            if name not in present or present[name].get('count', 0) < event.get('count', 0):
                raise Fault('event', f'events/{event["metadata"]["name"]} was deleted, or lost its repetitions')

    # What the checks share

    def changes(self):
        return self.world.since(self.revision)

    def then(self, key):
        return self.world.earlier(key, self.report.revision) if self.report.revision else None

    def trees(self, key):
        """The versions of an object before the command and since."""
        later = [
            self.world.versions.get((key, one.revision))
            for one in self.world.log.get(key, [])
            if one[0] > self.revision
        ]
        return [tree for tree in (self.before.get(key), self.now.get(key), *later) if tree]

    def is_primary(self, key):
        """Whether an object has content that no controller can create again."""
        return key in self.story.steps.own or key.resource == CLAIMS

    def is_owed(self, key):
        return bool(self.doomed & {key, *ancestors(self.before, key)}) or (
            key not in self.story.steps.own and any(family(tree) in self.busy - {None} for tree in self.trees(key))
        )

    def is_late_status(self, change):
        """Whether a controller has written only the status of a workload, after it repeated a failed attempt."""
        before = self.before.get(change.key)
        is_by_controller = change.what == 'updated' and change.user.startswith('system:')
        if not is_by_controller or family(before) not in self.busy - {None}:
            return False
        return self.world.earlier(change.key, change.revision).get('spec') == before.get('spec')

    def is_said(self, kind, key):
        """Whether a warning says this kind of thing about an object or one of its owners."""
        states = [self.before, *(self.before | self.now | {key: tree} for tree in self.trees(key))]
        subjects = {key, *(owner for objects in states for owner in ancestors(objects, key))}
        subjects |= {Key(SETS, key.namespace, 'db')} if key.name.startswith('data-db-') else set()
        return any(subject in subjects and re.search(WORDS[kind], text) for subject, text in self.said)

    def happened(self, key):
        return [change.what for change in self.world.log.get(key, []) if change.revision > self.revision]

    def written_families(self):
        return {family(tree) for key in self.written for tree in self.trees(key)} - {None}

    # Faults that have happened

    def selection(self):
        """Nothing changes for other tenants, and a command for one object writes only what belongs to that object."""
        target = self.command.key
        for change in self.changes():
            key = change.key
            is_derived = key.resource in UNREAD and key.name.startswith(self.namespace)
            if key.namespace not in ('', self.namespace) and not is_derived and not self.is_owed(key):
                yield Fault('selection', f'{key} in the namespace {key.namespace} was {change.what}')
        for key in self.written - {target}:
            if key.resource in (VOLUMES, ADDRESSES) or (self.command.is_whole and key.namespace):
                continue
            trees = [tree for tree in (*self.trees(key), self.then(key)) if tree]
            belongs = any(target in ancestors(self.before | {key: tree}, key) for tree in trees)
            belongs |= key.resource in UNREAD and key.name.split('-')[0] == target.name
            is_claim = target.resource == SETS and key.name.startswith(f'data-{target.name}-')
            is_token = target.resource == ACCOUNTS and any(tree.get('type') == TOKEN_TYPE for tree in trees)
            if not (belongs or is_claim or is_token):
                yield Fault('selection', f'{key} was written, which does not belong to {target}')

    def returned(self):
        """What came back is still there, with its earlier content."""
        for key in self.restored:
            happened, tree = self.happened(key), self.now.get(key)
            if not happened:
                yield Fault('report', f'{key} is reported, but was not written')
            # An object that takes the place of another begins with a deletion.
            if 'deleted' in happened[1:] or not is_live(tree):
                if not self.may_go(key):
                    yield Fault('gone', f'{key} came back, and was deleted again')
            elif self.is_primary(key) and (then := self.then(key)) and content(key, then) != content(key, tree):
                if self.has_only_other_owners(key):
                    continue
                yield Fault('content', f'{key} has {content(key, tree)}, and had {content(key, then)}')

    def has_only_other_owners(self, key):
        """Whether a dependent that keeps its content is reported because its owner was replaced."""
        old, new = self.before.get(key), self.now[key]
        keeps_content = key != self.command.key and (not self.command.is_whole or key.resource == CLAIMS)
        return keeps_content and old and content(key, old) == content(key, new) and owners(old) != owners(new)

    def may_go(self, key):
        if key.resource == VOLUMES:
            claims = [at(tree, 'spec.claimRef.name') for tree in self.trees(key)]
            if any(self.may_go(Key(CLAIMS, self.namespace, name)) for name in claims if name):
                return True
        is_of_set = key.resource == CLAIMS and self.is_said('claims deleted', key) and not self.is_needed(key)
        return is_of_set or self.is_said('deleted', key) or self.is_owed(key) or self.is_left_to_controller(key)

    def is_needed(self, key):
        """Whether a claim existed then, and belongs to a pod of the present StatefulSet. No policy deletes that."""
        replicas = at(self.now.get(Key(SETS, key.namespace, 'db')), 'spec.replicas', 0)
        is_same = uid(self.then(key)) == uid(self.before.get(key)) or key in self.restored
        return is_same and key.name in [f'data-db-{ordinal}' for ordinal in range(replicas)]

    def is_left_to_controller(self, key):
        """Whether the user has named a dependent, and was told that its controller decides about it."""
        if key == self.command.key:
            return any(key == name and re.search(WORDS['controlled'], text) for name, text in self.said)
        # At the restored moment, the controller was about to adopt this pod and to replace it.
        is_orphan = (
            key.resource == PODS and not self.is_primary(key) and key in self.restored and not owners(self.then(key))
        )
        return is_orphan and any(
            one.resource != PODS and family(self.then(one)) == family(self.then(key)) for one in self.story.steps.own
        )

    def repeated(self):
        """The pods that were started for work that had finished."""
        return [(key, pod) for key, pod in self.story.node.starts[self.starts :] if run_of(pod) in self.finished]

    def repeated_runs(self):
        return {run_of(pod) for _, pod in self.repeated()}

    def repetitions(self):
        for key, _ in self.repeated():
            if not self.is_said('runs again', key):
                yield Fault('runs again', f'{key} repeats work that had finished')

    def unannounced(self):
        """Every other change is the work of a controller for an object that the report names."""
        families = self.written_families()
        for key in {change.key for change in self.changes()}:
            if not (self.is_primary(key) or key.resource in (PODS, VOLUMES)) or self.is_owed(key):
                continue
            old, new, effect, happened = (
                self.before.get(key),
                self.now.get(key),
                self.effects.get(key),
                self.happened(key),
            )
            is_deleted = old and ('deleted' in happened or is_terminating(new))
            is_ours = key not in self.story.steps.own and any(family(tree) in families for tree in self.trees(key))
            if key in self.written or (key.resource == PODS and (is_ours or not self.trees(key))):
                continue
            if key.resource == VOLUMES:
                # Its claim is judged instead, unless the volume had none.
                claim = Key(CLAIMS, self.namespace, at(old, 'spec.claimRef.name'))
                if is_deleted and not is_bound(self.before, claim):
                    yield Fault('unannounced', f'{key} was deleted')
            elif is_deleted:
                if not self.may_go(key):
                    yield Fault('unannounced', f'{key} was deleted, and the report says: {effect or "nothing"}')
            elif not old:
                if not is_ours:
                    yield Fault('unannounced', f'{key} was created')
            elif content(key, old) != content(key, new):
                yield Fault('unannounced', f'{key} has {content(key, new)}, and had {content(key, old)}')

    def selected(self):
        if self.report.refusal is not None:
            return []
        if not self.command.is_whole:
            return [self.command.key]
        return [key for key in self.world.log if key.namespace == self.namespace and self.is_primary(key)]

    def omitted(self):
        """The report names each selected object that differs from its earlier state."""
        for key in self.selected():
            if not self.is_primary(key) or self.effects.get(key, 'same') != 'same' or self.is_said('left out', key):
                continue
            then, old = self.then(key), self.before.get(key)
            # An undelete leaves the dependents of a controller to it, and what was being deleted is not missed.
            is_controlled = self.command.verb == 'undelete' and any(one.get('controller') for one in owners(then))
            if is_terminating(then) or (self.command.is_whole and is_controlled) or self.is_owed(key):
                continue
            if (then and content(key, then)) != (old and content(key, old)):
                yield Fault('omitted', f'{key} differs from its earlier state, and the report does not name it')

    def owners(self):
        # A revert leaves the owners as they are.
        for key in self.restored if self.command.verb != 'revert' else ():
            tree = self.now.get(key)
            if not self.is_primary(key) or not is_live(tree) or self.may_go(key):
                continue
            for reference in owners(tree):
                if not (has_owner(self.now, key, reference) and is_served(self.now, reference)):
                    yield Fault('owner', f'{key} has an owner that does not exist: {reference}')
            is_orphan = self.effects[key] == 'returns' and owners(self.then(key)) and not owners(tree)
            if is_orphan and key in self.story.steps.own and not self.is_said('without owners', key):
                yield Fault('owner', f'{key} has lost its owners without a warning')

    def untrue(self):
        """A warning that is false would excuse a fault."""
        for subject, text in self.said:
            for resource, name in re.findall(r'needs (\S+)/(\S+), which does not exist', text):
                key = key_in(self.namespace, resource, name)
                if is_live(self.now.get(key)) and (key in self.restored or not self.happened(key)):
                    yield Fault('report', f'{subject} is said to lack {key}, which exists')

    # Faults that the controllers may still repair

    def removed(self):
        for key in self.written - self.restored:
            if is_live(self.now.get(key)) and 'deleted' not in self.happened(key):
                yield Fault('report', f'{key} is reported to go, and is still there')

    def addresses(self):
        holders = {}
        for key, service in all_of(self.now, SERVICES):
            address, port = service['spec']['clusterIP'], service['spec']['ports'][0].get('nodePort')
            for value in {address, port} - {None}:
                if holders.setdefault(value, key) != key:
                    yield Fault('address', f'two Services have {value}')
            parent = at(self.now.get(Key(ADDRESSES, '', address)), 'spec.parentRef', {})
            if (parent.get('namespace'), parent.get('name')) != key[1:]:
                yield Fault('address', f'{key} has the address {address}, which is reserved for {parent or "nothing"}')
            if self.effects.get(key) == 'returns' and key.namespace != NEIGHBOUR:
                earlier = self.then(key)['spec']
                is_same = (earlier['clusterIP'], earlier['ports'][0].get('nodePort')) == (address, port)
                if not is_same and not self.is_said('other address', key):
                    yield Fault('address', f'{key} has lost its address or its node port without a warning')
        for key, address in all_of(self.now, ADDRESSES):
            if key.name not in holders and at(address, 'spec.parentRef.namespace') in (self.namespace, NEIGHBOUR):
                yield Fault('address', f'{key} is reserved for {address["spec"]["parentRef"]}, which does not have it')

    def claims(self):
        """A claim keeps its volume, and one that is created again gets its earlier volume."""
        for key, claim in all_of(self.now, CLAIMS):
            is_new = uid(self.before.get(key)) != uid(claim)
            if is_new and (key in self.restored or (self.command.verb != 'revert' and not self.is_owed(key))):
                earlier = self.then(key)
            else:
                earlier = self.before[key] if not is_new and is_bound(self.before, key) else None
            if at(earlier, 'status.phase') != 'Bound' or not is_live(earlier) or is_terminating(claim):
                continue
            volume = earlier['spec']['volumeName']
            has_it = is_bound(self.now, key) and claim['spec']['volumeName'] == volume
            if not has_it and not any(self.is_said(kind, key) for kind in ('other volume', 'left out')):
                state = f'{at(claim, "status.phase")} with {at(claim, "spec.volumeName")}'
                yield Fault('volume', f'{key} had the volume {volume}, and is {state}')

    def expected_workloads(self):
        """The workloads that ran before the command or in the state that it restores."""
        for key, tree in self.now.items():
            if key.resource not in WORKLOADS or not is_live(tree) or is_bad(tree) or self.may_go(key):
                continue
            if (
                key in self.restored
                or (key in self.before and is_running(self.before, key))
                or (self.command.is_whole and key not in self.effects and self.ran_then(key))
            ):
                yield key

    def ran_then(self, key):
        """Whether a workload had its pods and all that it needs."""
        then = self.then(key)
        keys = [one for one in self.world.log if one.resource in (PODS, REPLICAS) and one.name.startswith(key.name)]
        earlier = {one: tree for one in (key, *keys) if (tree := self.then(one))}
        return is_live(then) and is_running(earlier, key) and all(is_live(self.then(need)) for need in needs(key, then))

    def stopped(self, workloads):
        for key in workloads:
            if not is_running(self.now, key) and not self.is_stuck_with_warning(key):
                pods = [
                    f'{pod.name} {content(pod, tree)["image"]} {at(tree, "status.phase")}'
                    for pod, tree in pods_of(self.now, key)
                ]
                missing = [str(need) for need in needs(key, self.now[key]) if not is_live(self.now.get(need))]
                yield Fault(
                    'not running', f'{key} has the pods {pods}, lacks {missing}, and no warning says what to do'
                )

    def is_stuck_with_warning(self, key):
        """A warning may name the workload, one of its pods, or a claim that a pod waits for."""
        pods = [(pod, tree) for pod, tree in pods_of(self.now, key) if not has_ended(tree)]
        if any(self.is_said('not running', one) for one in (key, *(pod for pod, _ in pods))):
            return True
        claims = {need for pod, tree in pods for need in needs(pod, tree) if need.resource == CLAIMS}
        waiting = [claim for claim in claims if not is_bound(self.now, claim)]
        return any(
            self.is_said(kind, claim) for claim in waiting for kind in ('not running', 'other volume', 'left out')
        )

    def tokens(self):
        """A Secret that came back has a token that works."""
        for key in self.restored:
            secret = self.now.get(key)
            if key.resource == SECRETS and is_live(secret) and secret['type'] == TOKEN_TYPE:
                token = self.story.steps.token_in(secret)
                if not token or not self.story.steps.is_accepted(token):
                    yield Fault('token', f'{key} came back, and has no token that works')

    # What the case has exercised

    def outcomes(self, has_revoked_token):
        verb, report = self.command.verb, self.report
        yield from ['dry run compared'] * self.is_compared
        if report.refusal is not None:
            yield from (f'{verb} refused', f'text of {verb} refused: {general(report.refusal)}')
            return
        yield f'{verb} of a namespace' if self.command.is_whole else f'{verb} of an object'
        yield from (f'effect {effect}' for effect in set(self.effects.values()))
        yield from (f'text of {verb}: {general(warning)}' for warning in report.warnings)
        yield from (f'warning: {kind}' for kind in WORDS if any(re.search(WORDS[kind], text) for _, text in self.said))
        workloads = [key for key in self.expected_workloads() if key in self.restored]
        returned = [key for key in self.restored if self.effects[key] == 'returns' and key in self.now]
        holders = (ACCOUNTS, SECRETS, PODS, NAMESPACES)
        is_later = [int(event['metadata']['resourceVersion']) > report.revision for event in self.events.values()]
        seen = {
            f'{verb} with a revoked token': has_revoked_token and any(key.resource in holders for key in self.restored),
            f'{verb} with a workload that runs': any(is_running(self.now, key) for key in workloads),
            'workload stuck with a warning': not all(is_running(self.now, key) for key in workloads),
            'event kept': self.command.is_whole and any(is_later),
            'finished run repeated': bool(self.repeated()),
            'claim back with its volume': any(key.resource == CLAIMS and is_bound(self.now, key) for key in returned),
            'object back in another version': any(
                is_custom(key.resource) and at(self.then(key), 'apiVersion') != at(self.now.get(key), 'apiVersion')
                for key in self.restored
            ),
        }
        yield from (outcome for outcome, holds in seen.items() if holds)
