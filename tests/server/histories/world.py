"""A copy of the objects that a history has touched, with their earlier versions. It follows the server's changes."""

import collections
from typing import NamedTuple

from objects import CLUSTER_SCOPED, DEFINITIONS, EVENTS, NAMESPACES, UNREAD, Key, at, is_custom, key_in
from server import Fault

# Servers renew leases all the time, and controllers write events after a pause.
IGNORED = {'leases.coordination.k8s.io', EVENTS}


class Change(NamedTuple):
    revision: int
    key: Key
    what: str
    user: str
    time: str


def is_housekeeping(key, user):
    """Whether the server has written one of its own objects, as it does for a while after its start."""
    home = key.name if key.resource == NAMESPACES else key.namespace
    is_own = home == 'default' or home.startswith('kube-') or not (home or key.resource in CLUSTER_SCOPED)
    return is_own and (not user or user.startswith('system:'))


class World:
    def __init__(self, server):
        self.server = server
        self.revision = server.must('GET', '/kontiki/v1/changes?limit=1')['revision']
        # The present objects, all changes in their order, and the changes by key.
        self.objects, self.changes, self.log = {}, [], collections.defaultdict(list)
        # The objects that were read or written, by key and revision, and the keys whose last change was not read yet.
        self.versions, self.unread = {}, set()

    def sync(self):
        """Reads the changes since the last call, and returns whether there were any."""
        page = self.server.must('GET', f'/kontiki/v1/changes?from=rev:{self.revision}&limit=5000&strict=true')
        if page['continue']:
            raise Fault('unsettled', f'more than 5,000 changes in a row, the last of them {page["changes"][0]}')
        self.revision, known = page['revision'], len(self.changes)
        for one in reversed(page['changes']):
            key = Key(one['resource'], one['namespace'], one['name'])
            if key.resource not in IGNORED and not is_housekeeping(key, one['user']):
                self.changes.append(Change(one['revision'], key, one['change'], one['user'], one['time']))
                self.log[key].append(self.changes[-1])
                self.unread.add(key)
        # The path of a custom object depends on its definition.
        read = [self.read(key) for key in sorted(self.unread, key=lambda key: key.resource != DEFINITIONS)]
        return len(self.changes) > known or any(read)

    def read(self, key):
        last = self.log[key][-1]
        if last.what == 'deleted':
            self.objects.pop(key, None)
        elif (key, last.revision) in self.versions:
            self.objects[key] = self.versions[key, last.revision]
        elif key.resource in UNREAD:
            self.objects[key] = {'metadata': {'name': key.name}}
        else:
            status, tree = self.server.send('GET', self.path(key))
            # It was deleted since, or its definition is not served yet.
            if status in (404, 429, 503):
                return False
            if status != 200:
                raise Fault('unreadable', f'{key} cannot be read: {status} {tree["message"]}')
            self.objects[key] = self.remember(key, tree)
        self.unread.remove(key)
        return True

    def remember(self, key, tree):
        self.versions[key, int(tree['metadata']['resourceVersion'])] = tree
        return tree

    def earlier(self, key, revision):
        """An object as it was at a revision, or None."""
        changes = [change for change in self.log.get(key, []) if change.revision <= revision]
        if not changes or changes[-1].what == 'deleted':
            return None
        version = key, changes[-1].revision
        if version not in self.versions and not is_custom(key.resource):
            self.versions[version] = self.server.must('GET', f'{self.path(key)}?at=rev:{revision}')
        # The API version of a custom object may be gone. The test has seen each of its contents, so a neighbour serves.
        nearest = [*reversed(changes), *self.log[key]]
        return next((self.versions[key, one.revision] for one in nearest if (key, one.revision) in self.versions), None)

    def since(self, revision):
        return [change for change in self.changes if change.revision > revision]

    def path(self, key, version=None):
        """The path of an object. Without a name, it is that of the list."""
        plural, _, group = key.resource.partition('.')
        root = f'/apis/{group}/{version or self.version(key.resource)}' if group else '/api/v1'
        return '/'.join(
            part for part in (root, key.namespace and f'namespaces/{key.namespace}', plural, key.name) if part
        )

    def version(self, resource):
        """The version in which a resource is stored now."""
        versions = at(self.objects.get(key_in('', DEFINITIONS, resource)), 'spec.versions', [])
        return next((version['name'] for version in versions if version['storage']), 'v1')
