"""Runs restore, undelete and revert, and reads their reports into one form."""

import json
import re
import time
import urllib.parse
from dataclasses import dataclass, field

from objects import NAMESPACES, Key, key_in, resource_of
from server import SECONDS_MAX, Fault

# The exit codes and statuses of a deliberate refusal: invalid, not found, conflict, and forbidden by admission.
REFUSING_CODES, REFUSING_STATUSES = {2, 6, 7, 8}, {400, 403, 404, 405, 409, 422}
EFFECTS = {'created': 'returns', 'configured': 'changes', 'deleted': 'goes', 'unchanged': 'same'}
SIGNS = {'returns': '+', 'changes': '~', 'goes': '-', 'stays': '=', 'same': ' '}
# The exit code of a restore whose moment is not archived yet, and its text.
NOT_ARCHIVED = 6, 'has that state'


@dataclass(frozen=True)
class Command:
    verb: str
    key: Key
    # A revision, a time, or None for an undelete of the last deletion.
    moment: int | str | None = None
    # A restore has only the command line. The other two commands use one request of the API, which is much cheaper.
    uses_api: bool = False

    def __str__(self):
        return ' '.join(['kontiki', *self.words()]) + ('  (through the API)' if self.uses_api else '')

    @property
    def is_whole(self):
        """Whether it selects a namespace with its contents."""
        return self.key.resource == NAMESPACES and self.verb != 'revert'

    def when(self):
        """The name and the value of the parameter for the moment."""
        value = f'rev:{self.moment}' if isinstance(self.moment, int) else self.moment
        return {'to' if self.verb == 'revert' else 'at': value} if value else {}

    def words(self):
        namespace = self.key.name if self.is_whole else self.key.namespace
        flags = ({'namespace': namespace} if namespace else {}) | self.when()
        return [self.verb, *([] if self.is_whole else [str(self.key)]), *(f'--{n}={v}' for n, v in flags.items())]


@dataclass
class Report:
    # The text of a refusal, or None.
    refusal: str | None = None
    # The revision that the objects come from, and the last one before the command wrote.
    revision: int | None = None
    previous: int | None = None
    effects: dict = field(default_factory=dict)
    warnings: list = field(default_factory=list)

    def lines(self):
        if self.refusal is not None:
            return [f'refused: {self.refusal}']
        objects = [f'{SIGNS[effect]} {key}' for key, effect in sorted(self.effects.items())]
        return [f'from rev:{self.revision}', *objects, *(f'! {warning}' for warning in sorted(self.warnings))]


def run(server, namespace, command, is_dry):
    is_refused, answer = (ask if command.uses_api else execute)(server, command, is_dry)
    if is_refused:
        return Report(refusal=' '.join(answer.split()))
    warnings = answer['warnings'] or []
    if command.verb == 'restore':
        effects = {key_in(namespace, *name.split('/', 1)): effect for name, effect in answer['objects'].items()}
        return Report(None, answer['revision'], answer['previousRevision'], effects, warnings)
    effects = {
        Key(resource_of(item), item['namespace'], item['name']): EFFECTS[item['result']] for item in answer['items']
    }
    revision = answer['revision'] if command.verb == 'undelete' else answer['to']['revision']
    return Report(None, revision, answer['firstRevision'] and answer['firstRevision'] - 1, effects, warnings)


def ask(server, command, is_dry):
    query = command.key._asdict() | command.when() | ({'dryRun': 'All'} if is_dry else {})
    status, answer = server.send('POST', f'/kontiki/v1/{command.verb}?{urllib.parse.urlencode(query)}', {})
    if status >= 300 and status not in REFUSING_STATUSES:
        raise Fault('error', f'the command fails with status {status}: {answer["message"]}')
    return (True, answer['message']) if status >= 300 else (False, answer)


def execute(server, command, is_dry):
    end = time.monotonic() + SECONDS_MAX
    # A restore takes a moment from the history if it can. Every other revision must come from the backups.
    needs_backups = command.verb == 'restore' and isinstance(command.moment, int) and command.moment % 2
    words = command.words() + ([f'--from={server.folder}/backups'] if needs_backups else [])
    while True:
        code, output, errors = server.run(*words, '--output=json', *(['--dry-run'] if is_dry else []))
        if code != NOT_ARCHIVED[0] or NOT_ARCHIVED[1] not in errors:
            break
        if time.monotonic() > end:
            raise Fault('error', f'the moment is never archived: {errors}')
        time.sleep(0.3)
    if code and code not in REFUSING_CODES:
        raise Fault('error', f'the command fails with exit code {code}: {errors}')
    return (True, errors) if code else (False, json.loads(output))


def general(text):
    """A warning or a refusal without its names and numbers."""
    return re.sub(r'\S*[/\d"]\S*', '…', text)[:150]
