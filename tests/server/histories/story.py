"""One history in a namespace of its own. The controllers settle after each step, and each command is judged."""

import collections
import time

import commands
import judge
import node
from objects import (
    SECRETS,
    VOLUMES,
    Key,
    is_custom,
    key_in,
)
from server import SECONDS_MAX, Fault, Server
from states import all_of, duties, served_versions
from steps import NEIGHBOUR, Steps
from world import World

# Seconds for which nothing may change while a controller has a duty. The age of the story is added, because the pause
# between the attempts of a controller grows with the time for which it has failed.
PATIENCE = 20


def start_server():
    server = Server()
    node.register(server)
    server.must('POST', '/api/v1/namespaces', {'metadata': {'name': NEIGHBOUR}})
    return server


class Story:
    def __init__(self, server, name):
        self.server, self.namespace, self.began = server, name, time.monotonic()
        server.rest()
        self.world = World(server)
        self.node = node.Node(self.world)
        self.steps = Steps(self.world, self.node, name)
        # What happened, for the report of a failure, and how often each kind of step and outcome has occurred.
        self.lines, self.counts = [], collections.Counter()
        # The revisions after the steps, at which the controllers had settled.
        self.marks = []

    def key(self, resource, name):
        return key_in(self.namespace, resource, name)

    def get(self, resource, name):
        return self.world.objects.get(self.key(resource, name))

    def do(self, step, *arguments, **options):
        """Takes a step, and returns the revision at which the controllers have settled."""
        words = [*map(str, arguments), *(f'{name}={value}' for name, value in options.items())]
        self.lines.append(' '.join([step, *words]))
        known = len(self.world.changes)
        getattr(self.steps, step)(*arguments, **options)
        self.settle()
        self.counts[f'step {step}'] += len(self.world.changes) > known or step in ('request_token', 'record_event')
        return self.mark()

    def mark(self):
        self.lines[-1] += f'  (rev:{self.world.revision})'
        self.marks.append(self.world.revision)
        for key, secret in all_of(self.world.objects, SECRETS):
            if token := self.steps.token_in(secret):
                self.steps.tokens.setdefault(token, f'the token in {key}')
        return self.world.revision

    def settle(self, rounds=1, further=list):
        """Waits until the server rests, nothing has changed in this many rounds, and no controller has a duty.

        `further` returns faults that a controller may still repair.
        """
        began = changed = time.monotonic()
        calm = 0
        while True:
            self.server.rest()
            now = time.monotonic()
            if now - began > 3 * SECONDS_MAX:
                raise Fault('unsettled', f'the objects keep changing, at last {self.world.changes[-3:]}')
            if self.world.sync() or self.node.act():
                calm, changed = 0, now
                continue
            calm += 1
            faults = [Fault('unreadable', f'{key} exists, but is not served') for key in self.world.unread]
            faults += [Fault('unsettled', duty) for duty in duties(self.world.objects)]
            if not faults and calm >= rounds and not (faults := further()):
                return
            if faults and now - changed > PATIENCE + changed - self.began:
                raise faults[0]
            time.sleep(min(0.01 * calm**1.5, 0.5))

    def command(self, command):
        """Runs a command after its dry run, judges what it has done, and returns its report."""
        self.lines.append(str(command))
        refused = self.refused_tokens(self.steps.tokens)
        self.settle(rounds=2)
        case = judge.Case(self, command)
        preview = commands.run(self.server, self.namespace, command, is_dry=True)
        self.world.sync()
        case.previewed = self.world.revision
        report = commands.run(self.server, self.namespace, command, is_dry=False)
        self.lines += [f'    {line}' for line in report.lines()]
        self.world.sync()
        self.check_lists({change.key.resource for change in self.world.since(case.revision)})
        case.conclude(preview, report)
        self.settle(rounds=2, further=case.lasting_faults)
        case.check_events()
        for token in refused - self.refused_tokens(refused):
            raise Fault('token', f'{self.steps.tokens[token]} was revoked, and is accepted again')
        self.counts.update(case.outcomes(bool(refused)))
        self.node.finished -= case.repeated_runs()
        self.follow_advice(case)
        self.lines.append('    settled')
        self.mark()
        return report

    def follow_advice(self, case):
        """Deletes the pods that the warnings name for that. Their workloads then have no excuse."""
        if pods := case.take_advice():
            self.lines.append(f'    as advised: delete {" ".join(map(str, pods))}')
            self.counts['advice followed'] += 1
            workloads = list(case.expected_workloads())
            for key in pods:
                self.steps.delete(key)
            self.settle(further=lambda: list(case.stopped(workloads)))

    def refused_tokens(self, tokens):
        return {token for token in tokens if not self.steps.is_accepted(token)}

    def check_lists(self, resources=()):
        """Lists these resources in the whole cluster, and the custom one in each of its versions."""
        custom = self.steps.widgets
        lists = [(resource, None) for resource in resources if not is_custom(resource)]
        for resource, version in lists + [(custom, name) for name in served_versions(self.world.objects, custom)]:
            status, answer = self.server.send('GET', self.world.path(Key(resource, '', ''), version))
            # A new definition is not served at once. `end` fails if it never is.
            if status != 200 and not (version and status in (404, 429, 503)):
                raise Fault('list', f'{resource} cannot be listed: {status} {answer["message"]}')

    def end(self):
        """Shows that every kind can be listed and deleted, by removing all that the history has created."""
        self.lines.append('the end')
        self.steps.drop_version()
        self.settle()
        self.check_lists()
        self.steps.delete_namespace()
        for key in [key for key in self.world.objects if key.namespace == NEIGHBOUR and key in self.steps.own]:
            self.steps.delete(key)
        self.settle()
        for key in self.remains():
            self.steps.delete(key)
        self.settle(further=lambda: [Fault('delete', f'{key} remains after its deletion') for key in self.remains()])

    def remains(self):
        keys = self.world.objects
        return [key for key in keys if key in self.steps.own or key.namespace == self.namespace or key[0] == VOLUMES]
