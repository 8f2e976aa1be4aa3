"""The resources of the histories, and questions about one object. Pure."""

from typing import NamedTuple

PODS, CLAIMS, VOLUMES, NAMESPACES = 'pods', 'persistentvolumeclaims', 'persistentvolumes', 'namespaces'
CONFIGMAPS, SECRETS, ACCOUNTS, SERVICES, EVENTS = 'configmaps', 'secrets', 'serviceaccounts', 'services', 'events'
DEPLOYMENTS, SETS, DAEMONS, REPLICAS = 'deployments.apps', 'statefulsets.apps', 'daemonsets.apps', 'replicasets.apps'
JOBS, CRONJOBS, ADDRESSES = 'jobs.batch', 'cronjobs.batch', 'ipaddresses.networking.k8s.io'
STORAGE_CLASSES, PRIORITY_CLASSES = 'storageclasses.storage.k8s.io', 'priorityclasses.scheduling.k8s.io'
DEFINITIONS = 'customresourcedefinitions.apiextensions.k8s.io'
WORKLOADS = (DEPLOYMENTS, SETS, DAEMONS)
CLUSTER_SCOPED = {NAMESPACES, VOLUMES, ADDRESSES, STORAGE_CLASSES, PRIORITY_CLASSES, DEFINITIONS, 'nodes'}
# Controllers compute these from other objects. The judge follows their existence, and does not read them.
UNREAD = {'endpoints', 'endpointslices.discovery.k8s.io', 'controllerrevisions.apps'}
TOKEN_TYPE = 'kubernetes.io/service-account-token'
ACCOUNT_NAME, ACCOUNT_UID = 'kubernetes.io/service-account.name', 'kubernetes.io/service-account.uid'
# The finalizer that only the test removes, and the annotation that differs after each of its writes.
HOLD, EDITION = 'example.com/hold', 'example.com/edition'
# The annotation with the day of the last run that the test has made up for a CronJob.
LAST_RUN = 'example.com/last-run'


class Key(NamedTuple):
    resource: str
    namespace: str
    name: str

    def __str__(self):
        return f'{self.resource}/{self.name}'


def key_in(namespace, resource, name):
    return Key(resource, '' if resource in CLUSTER_SCOPED else namespace, name)


def resource_of(reference):
    """The resource of something with `apiVersion` and `kind`."""
    kind, group = reference['kind'].lower(), reference['apiVersion'].rpartition('/')[0]
    plural = kind if kind == 'endpoints' else kind + ('es' if kind.endswith('s') else 's')
    return f'{plural}.{group}' if group else plural


def is_custom(resource):
    return resource.endswith('.example.com')


def at(tree, path, default=None):
    for part in path.split('.'):
        if not tree or part not in tree:
            return default
        tree = tree[part]
    return default if tree is None else tree


def uid(tree):
    return at(tree, 'metadata.uid')


def label(tree, name):
    return at(tree, 'metadata.labels', {}).get(name)


def annotation(tree, name):
    return at(tree, 'metadata.annotations', {}).get(name)


def owners(tree):
    return at(tree, 'metadata.ownerReferences', [])


def owner_key(key, reference):
    return key_in(key.namespace, resource_of(reference), reference['name'])


def is_terminating(tree):
    return at(tree, 'metadata.deletionTimestamp') is not None


def is_live(tree):
    return tree is not None and not is_terminating(tree)


def has_condition(tree, *names):
    return any(one['type'] in names and one['status'] == 'True' for one in at(tree, 'status.conditions', []))


def has_ended(pod):
    return at(pod, 'status.phase') in ('Succeeded', 'Failed')


def pod_spec(tree):
    """The specification of a pod, or that in the template of a workload."""
    return at(tree, 'spec.jobTemplate.spec.template.spec') or at(tree, 'spec.template.spec') or tree['spec']


def image(tree):
    return pod_spec(tree)['containers'][0]['image']


def is_bad(tree):
    """Whether the containers crash."""
    return image(tree).startswith('bad')


def family(tree):
    """The name that a workload shares with all that its controllers create, also after they were orphaned."""
    return label(tree, 'app')


def is_due(cron_job):
    return at(cron_job, 'status.lastScheduleTime', '')[:10] == annotation(cron_job, LAST_RUN)


def run_of(pod):
    """Identifies the work of a pod that should be done once. The Jobs of a CronJob differ by their names."""
    return label(pod, 'run') and (label(pod, 'run'), label(pod, 'job-name'))


def needs(key, tree):
    """The objects without which a pod, or the pods of a workload, cannot be created or started."""
    spec = pod_spec(tree)
    named = [(ACCOUNTS, spec.get('serviceAccountName')), (PRIORITY_CLASSES, spec.get('priorityClassName'))]
    for volume in spec.get('volumes', []):
        named += [(CONFIGMAPS, at(volume, 'configMap.name')), (CLAIMS, at(volume, 'persistentVolumeClaim.claimName'))]
    return [key_in(key.namespace, resource, name) for resource, name in named if name]


def content(key, tree):
    """What the user has written into an object, without the fields that the cluster assigns."""
    fields = {'edition': annotation(tree, EDITION)}
    if key.resource in (*WORKLOADS, JOBS, CRONJOBS, PODS):
        fields |= {'image': image(tree), 'needs': [str(need) for need in needs(key, tree)]}
        fields['replicas'] = at(tree, 'spec.replicas')
    elif key.resource == SERVICES:
        fields |= {'type': tree['spec']['type'], 'ports': [port['port'] for port in tree['spec']['ports']]}
    elif key.resource == DEFINITIONS:
        fields['versions'] = [version['name'] for version in tree['spec']['versions']]
    elif is_custom(key.resource):
        fields['size'] = at(tree, 'spec.size')
    elif tree.get('type') != TOKEN_TYPE:
        fields |= {name: tree[name] for name in ('data', 'value') if name in tree}
    return fields
