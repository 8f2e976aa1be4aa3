"""What users and operators do in a history. A step that does not fit the present objects does nothing."""

import base64
import datetime
import itertools

import wait
from node import timestamp
from objects import (
    ACCOUNT_NAME,
    ACCOUNTS,
    CLAIMS,
    CONFIGMAPS,
    CRONJOBS,
    DAEMONS,
    DEFINITIONS,
    DEPLOYMENTS,
    EDITION,
    EVENTS,
    HOLD,
    JOBS,
    LAST_RUN,
    NAMESPACES,
    PODS,
    PRIORITY_CLASSES,
    SECRETS,
    SERVICES,
    SETS,
    STORAGE_CLASSES,
    TOKEN_TYPE,
    Key,
    at,
    family,
    has_ended,
    is_custom,
    is_live,
    key_in,
    owners,
    resource_of,
    uid,
)
from server import SECONDS_MAX, Fault
from states import all_of, served_versions

# The namespace of another tenant, which no command selects.
NEIGHBOUR = 'neighbour'
VERSIONS = ['v1alpha1', 'v1alpha2', 'v1beta1', 'v1beta2', *(f'v{number}' for number in range(1, 40))]


class Steps:
    def __init__(self, world, node, namespace):
        self.world, self.server, self.node, self.namespace = world, world.server, node, namespace
        self.group = f'{namespace}.example.com'
        self.widgets = f'widgets.{self.group}'
        self.definition = Key(DEFINITIONS, '', self.widgets)
        # The keys that the steps have written, as opposed to the controllers.
        self.own, self.editions = set(), itertools.count(1)
        # Descriptions of all tokens so far, by token, and revisions inside of steps to which a command should return.
        self.tokens, self.moments = {}, []

    def key(self, resource, name):
        return key_in(self.namespace, resource, name)

    def put(self, key, tree, is_mutable=True):
        """Creates an object, or else changes it. Each write has another annotation EDITION."""
        present = self.world.objects.get(key)
        home = self.world.objects.get(Key(NAMESPACES, '', key.namespace))
        if (key.namespace == self.namespace and not is_live(home)) or (
            present and not (is_mutable and is_live(present))
        ):
            return None
        metadata = tree.get('metadata', {})
        annotations = metadata.get('annotations', {}) | {EDITION: str(next(self.editions))}
        tree = tree | {'metadata': metadata | {'name': key.name, 'annotations': annotations}}
        self.own.add(key)
        if present:
            return self.write('PATCH', key, self.world.path(key), tree)
        return self.write('POST', key, self.world.path(key._replace(name='')), tree)

    def write(self, method, key, path, tree):
        def attempt():
            status, answer = self.server.send(method, path, tree)
            # A definition takes effect a moment after its change.
            if status in (404, 405, 429, 503) and is_custom(key.resource):
                return None
            if status >= 300:
                raise Fault('request', f'{method} {path}: {status} {answer["message"]}')
            return answer

        self.world.objects[key] = wait.until(attempt, SECONDS_MAX, lambda: f'{path} is not served', 0.02)
        return self.world.remember(key, self.world.objects[key])

    def patch(self, key, tree, subresource=''):
        return self.write('PATCH', key, self.world.path(key) + subresource, tree)

    def delete(self, key, policy='Background'):
        if is_live(self.world.objects.get(key)):
            status, answer = self.server.send('DELETE', self.world.path(key), {'propagationPolicy': policy})
            # The deletion of an owner may have removed it just now.
            if status >= 300 and status != 404:
                raise Fault('delete', f'{key} cannot be deleted: {status} {answer["message"]}')

    def create_namespace(self):
        self.put(self.key(NAMESPACES, self.namespace), {})

    def delete_namespace(self):
        self.release()
        self.delete(self.key(NAMESPACES, self.namespace))

    def record_event(self):
        about = {'kind': 'ConfigMap', 'name': 'settings', 'namespace': self.namespace}
        key, count = self.key(EVENTS, 'outage'), next(self.editions)
        event = {'metadata': {'name': key.name}, 'involvedObject': about, 'type': 'Warning', 'count': count}
        # A repeated event changes its object.
        if self.server.send('PATCH', self.world.path(key), {'count': count})[0] == 404:
            self.server.must('POST', self.world.path(key._replace(name='')), event | {'reason': 'Outage'})

    def events(self):
        """The events of the namespace by their uids. The server's list of changes does not have them."""
        return {uid(event): event for event in self.server.must('GET', self.world.path(self.key(EVENTS, '')))['items']}

    # Owners

    def put_settings(self):
        self.put(self.key(CONFIGMAPS, 'settings'), {'data': {'mode': str(next(self.editions))}})

    def put_part(self, resource, owner, is_controlled=False):
        """Writes a ConfigMap, a Secret or a claim that belongs to the present owner with this key."""
        tree = self.world.objects.get(owner)
        if not is_live(tree):
            return
        kind = {name: tree[name] for name in ('apiVersion', 'kind')}
        if is_custom(owner.resource):
            kind['apiVersion'] = f'{self.group}/{self.world.version(self.widgets)}'
        reference = kind | {'name': owner.name, 'uid': uid(tree), 'controller': is_controlled}
        key, metadata = self.key(resource, 'part'), {'metadata': {'ownerReferences': [reference]}}
        if resource != CLAIMS:
            self.put(key, metadata | {'data': {'value': f'{next(self.editions):04}'}})
        else:
            self.put(key, metadata | ({} if key in self.world.objects else {'spec': self.claim_spec()}))

    def hold(self, key):
        if is_live(self.world.objects.get(key)):
            self.patch(key, {'metadata': {'finalizers': [HOLD]}})

    def release(self):
        for key, tree in list(self.world.objects.items()):
            if HOLD in (finalizers := at(tree, 'metadata.finalizers', [])):
                rest = [finalizer for finalizer in finalizers if finalizer != HOLD]
                self.server.must('PATCH', self.world.path(key), {'metadata': {'finalizers': rest}})

    # Workloads and their claims

    def template(self, app, is_bad=False, uses=(), is_once=False):
        edition = next(self.editions)
        spec = {'containers': [{'name': 'main', 'image': f'{"bad" if is_bad else "good"}:{edition}'}]}
        volumes = {
            'settings': {'configMap': {'name': 'settings'}},
            'claim': {'persistentVolumeClaim': {'claimName': 'data'}},
        }
        spec['volumes'] = [{'name': name} | source for name, source in volumes.items() if name in uses]
        spec |= {'serviceAccountName': 'robot'} if 'account' in uses else {}
        spec |= {'priorityClassName': self.namespace} if 'priority' in uses else {}
        spec |= {'restartPolicy': 'Never'} if is_once else {}
        return {'metadata': {'labels': {'app': app} | ({'run': str(edition)} if is_once else {})}, 'spec': spec}

    def put_workload(self, resource, name, spec, is_bad, uses):
        spec |= {'selector': {'matchLabels': {'app': name}}, 'template': self.template(name, is_bad, uses)}
        self.put(self.key(resource, name), {'metadata': {'labels': {'app': name}}, 'spec': spec})

    def put_deployment(self, replicas=1, is_bad=False, uses=()):
        self.put_workload(DEPLOYMENTS, 'web', {'replicas': replicas}, is_bad, uses)

    def put_daemon_set(self, is_bad=False, uses=()):
        self.put_workload(DAEMONS, 'agent', {}, is_bad, uses)

    def put_stateful_set(self, replicas=1, is_bad=False, when_deleted='Retain', when_scaled='Retain'):
        policy = {'whenDeleted': when_deleted, 'whenScaled': when_scaled}
        spec = {'replicas': replicas, 'persistentVolumeClaimRetentionPolicy': policy}
        if self.key(SETS, 'db') not in self.world.objects:
            spec['volumeClaimTemplates'] = [{'metadata': {'name': 'data'}, 'spec': self.claim_spec()}]
        self.put_workload(SETS, 'db', spec, is_bad, ())

    def claim_spec(self):
        resources = {'requests': {'storage': '1Gi'}}
        return {'accessModes': ['ReadWriteOnce'], 'storageClassName': self.namespace, 'resources': resources}

    def put_claim(self):
        key = self.key(CLAIMS, 'data')
        self.put(key, {} if key in self.world.objects else {'spec': self.claim_spec()})

    def put_storage_class(self, policy='Delete'):
        fields = {'provisioner': 'kontiki.local/directory', 'volumeBindingMode': 'WaitForFirstConsumer'}
        self.put(self.key(STORAGE_CLASSES, self.namespace), fields | {'reclaimPolicy': policy}, is_mutable=False)

    def put_priority_class(self):
        self.put(self.key(PRIORITY_CLASSES, self.namespace), {'value': next(self.editions)}, is_mutable=False)

    def delete_pods(self, app):
        for key, pod in all_of(self.world.objects, PODS):
            if family(pod) == app:
                self.delete(key)

    def expire_data(self):
        self.node.expire()

    # Work that should be done once

    def start_job(self):
        # Without retries, no pod is created after a pause.
        spec = {'backoffLimit': 0, 'template': self.template('once', is_once=True)}
        self.put(self.key(JOBS, 'once'), {'metadata': {'labels': {'app': 'once'}}, 'spec': spec}, is_mutable=False)

    def start_pod(self):
        self.put(self.key(PODS, 'task'), self.template('task', is_once=True), is_mutable=False)

    def start_cron_job(self):
        """Creates a CronJob that is due at once, as if its last run were a year old. Its next one is months away."""
        key, labels = self.key(CRONJOBS, 'tick'), {'labels': {'app': 'tick'}}
        job = {'metadata': labels, 'spec': {'backoffLimit': 0, 'template': self.template('tick', is_once=True)}}
        month = (datetime.date.today().month + 5) % 12 + 1
        spec = {'schedule': f'0 0 1 {month} *', 'jobTemplate': job}
        last = timestamp(days_ago=400)
        if self.put(key, {'metadata': labels | {'annotations': {LAST_RUN: last[:10]}}, 'spec': spec}, is_mutable=False):
            due = self.patch(key, {'status': {'lastScheduleTime': last}}, '/status')
            self.moments.append(int(due['metadata']['resourceVersion']))

    def finish(self, app, code=0):
        for key, pod in all_of(self.world.objects, PODS):
            if family(pod) == app and is_live(pod) and not has_ended(pod) and uid(pod) in self.node.running:
                self.node.finish(key, pod, code)

    # Tokens

    def put_account(self):
        self.put(self.key(ACCOUNTS, 'robot'), {})

    def put_token_secret(self):
        if is_live(self.world.objects.get(self.key(ACCOUNTS, 'robot'))):
            secret = {'metadata': {'annotations': {ACCOUNT_NAME: 'robot'}}, 'type': TOKEN_TYPE}
            self.put(self.key(SECRETS, 'robot'), secret)

    def put_session(self):
        """Writes a Secret to which tokens can be bound."""
        self.put(self.key(SECRETS, 'session'), {'data': {'value': f'{next(self.editions):04}'}})

    def request_token(self, bound_to=None):
        """Requests a token of the account robot, or of the account of the pod that it is bound to."""
        holder = self.world.objects.get(bound_to)
        account = self.key(ACCOUNTS, at(holder, 'spec.serviceAccountName', 'robot'))
        if is_live(self.world.objects.get(account)) and (not bound_to or is_live(holder)):
            spec = {'expirationSeconds': 86400}
            if bound_to:
                spec['boundObjectRef'] = {'apiVersion': 'v1', 'kind': holder['kind'], 'name': bound_to.name}
            answer = self.server.must('POST', f'{self.world.path(account)}/token', {'spec': spec})
            self.tokens[answer['status']['token']] = f'a token that is bound to {bound_to or account}'

    @staticmethod
    def token_in(secret):
        return base64.b64decode(at(secret, 'data.token', '')).decode()

    def is_accepted(self, token):
        review = self.server.must('POST', '/apis/authentication.k8s.io/v1/tokenreviews', {'spec': {'token': token}})
        return at(review, 'status.authenticated', False)

    # Addresses

    def put_service(self, kind='ClusterIP'):
        spec = {'type': kind, 'selector': {'app': 'web'}, 'ports': [{'port': 1000 + next(self.editions)}]}
        self.put(self.key(SERVICES, 'web'), {'spec': spec})

    def take_address(self, field):
        """Deletes the Service, and lets the neighbour take its `clusterIP` or its `nodePort`."""
        key, taker = self.key(SERVICES, 'web'), Key(SERVICES, NEIGHBOUR, self.namespace)
        service = self.world.objects.get(key)
        if not is_live(service) or taker in self.world.objects:
            return
        self.delete(key)
        port = service['spec']['ports'][0].get('nodePort')
        if field == 'nodePort' and port:
            self.put(taker, {'spec': {'type': 'NodePort', 'ports': [{'port': 80, 'nodePort': port}]}})
        else:
            self.put(taker, {'spec': {'clusterIP': service['spec']['clusterIP'], 'ports': [{'port': 80}]}})

    # Definitions

    def define(self, versions):
        """Writes the definition of widgets, which stores the last of these versions."""
        schema = {
            'type': 'object',
            'properties': {'spec': {'type': 'object', 'properties': {'size': {'type': 'integer'}}}},
        }
        listed = [
            {'name': name, 'served': True, 'storage': name == versions[-1], 'schema': {'openAPIV3Schema': schema}}
            for name in versions
        ]
        names = {'kind': 'Widget', 'plural': 'widgets'}
        self.put(
            self.definition, {'spec': {'group': self.group, 'scope': 'Namespaced', 'names': names, 'versions': listed}}
        )

    def create_definition(self, version=VERSIONS[0]):
        if self.definition not in self.world.objects:
            self.define([version])

    def put_widget(self, name='widget', namespace=None):
        if is_live(self.world.objects.get(self.definition)):
            kind = {'apiVersion': f'{self.group}/{self.world.version(self.widgets)}', 'kind': 'Widget'}
            self.put(
                Key(self.widgets, namespace or self.namespace, name), kind | {'spec': {'size': next(self.editions)}}
            )

    def add_version(self):
        versions = served_versions(self.world.objects, self.widgets)
        if len(versions) == 1:
            self.define([*versions, VERSIONS[VERSIONS.index(versions[0]) + 1]])

    def migrate(self):
        """Stores all widgets and the references to them in the new version, and says so in the definition."""
        if len(served_versions(self.world.objects, self.widgets)) != 2:
            return
        version = self.world.version(self.widgets)
        for key, tree in list(self.world.objects.items()):
            if key.resource == self.widgets:
                self.patch(key, {'metadata': {'labels': {'migrated': str(next(self.editions))}}})
            elif any(resource_of(reference) == self.widgets for reference in owners(tree)):
                references = [
                    reference | ({'apiVersion': f'{self.group}/{version}'} if reference['kind'] == 'Widget' else {})
                    for reference in owners(tree)
                ]
                # The garbage collector may be deleting it.
                self.server.send('PATCH', self.world.path(key), {'metadata': {'ownerReferences': references}})
        self.patch(self.definition, {'status': {'storedVersions': [version]}}, '/status')

    def drop_version(self):
        """Removes the old version if the definition says that no object is stored in it."""
        definition, version = self.world.objects.get(self.definition), self.world.version(self.widgets)
        if len(at(definition, 'spec.versions', [])) == 2 and at(definition, 'status.storedVersions') == [version]:
            self.define([version])
