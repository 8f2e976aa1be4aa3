"""Questions about all objects at one moment, given as a dictionary by key. Pure."""

from objects import (
    ACCOUNT_NAME,
    ACCOUNT_UID,
    ACCOUNTS,
    CLAIMS,
    CONFIGMAPS,
    CRONJOBS,
    DEFINITIONS,
    HOLD,
    JOBS,
    NAMESPACES,
    PODS,
    SECRETS,
    STORAGE_CLASSES,
    TOKEN_TYPE,
    VOLUMES,
    WORKLOADS,
    Key,
    annotation,
    at,
    family,
    has_condition,
    has_ended,
    image,
    is_custom,
    is_due,
    is_live,
    is_terminating,
    needs,
    owner_key,
    owners,
    resource_of,
    uid,
)


def all_of(objects, resource):
    return [(key, tree) for key, tree in objects.items() if key.resource == resource]


def served_versions(objects, resource):
    return [version['name'] for version in at(objects.get(Key(DEFINITIONS, '', resource)), 'spec.versions', [])]


def is_served(objects, reference):
    resource = resource_of(reference)
    return not is_custom(resource) or reference['apiVersion'].split('/')[1] in served_versions(objects, resource)


def has_owner(objects, key, reference):
    return uid(objects.get(owner_key(key, reference))) == reference['uid']


def is_garbage(objects, key):
    """Whether an object has owners, and all of them are gone."""
    references = owners(objects[key])
    return bool(references) and not any(has_owner(objects, key, reference) for reference in references)


def ancestors(objects, key):
    """The keys of the owners of an object, and of their owners."""
    found = [key]
    for one in found:
        found += [owner for reference in owners(objects.get(one)) if (owner := owner_key(one, reference)) not in found]
    return found[1:]


def pods_of(objects, key):
    """The pods that a workload controls."""
    return [(pod, tree) for pod, tree in all_of(objects, PODS) if key in ancestors(objects, pod)]


def is_running(objects, key):
    """Whether a workload has the number of pods that it should have, all ready and of its template."""
    pods, workload = [tree for _, tree in pods_of(objects, key)], objects[key]
    is_good = [is_live(pod) and has_condition(pod, 'Ready') and image(pod) == image(workload) for pod in pods]
    return is_good == [True] * at(workload, 'spec.replicas', 1)


def busy_families(objects):
    """The workloads for which a controller may still create and delete pods, once an obstacle is gone."""
    stuck = {
        family(tree) for key, tree in objects.items() if key.resource in WORKLOADS and not is_running(objects, key)
    }
    stuck |= {family(tree) for _, tree in all_of(objects, CRONJOBS) if is_due(tree)}
    return stuck | {
        family(tree)
        for key, tree in objects.items()
        if at(tree, 'spec.replicas', 0) != at(tree, 'status.replicas', 0) and key.resource not in WORKLOADS
    }


def is_bound(objects, key):
    claim = objects.get(key)
    volume = objects.get(Key(VOLUMES, '', at(claim, 'spec.volumeName', '')))
    return at(claim, 'status.phase') == 'Bound' and at(volume, 'spec.claimRef.uid') == uid(claim)


def account_of(objects, key):
    """The service account of a Secret with a token, if it exists."""
    account = objects.get(Key(ACCOUNTS, key.namespace, annotation(objects[key], ACCOUNT_NAME)))
    return account if annotation(objects[key], ACCOUNT_UID) in (None, uid(account)) else None


def duties(objects):
    """Yields what the controllers have yet to do. They may wait for a timer first, while the server rests."""
    for key, tree in objects.items():
        if is_terminating(tree):
            if not is_held(objects, key):
                yield f'{key} is not deleted; its finalizers are {at(tree, "metadata.finalizers")}'
        # As upstream, the garbage collector decides nothing about an owner whose version is not served.
        elif is_garbage(objects, key) and all(is_served(objects, reference) for reference in owners(tree)):
            yield f'{key} is not collected, although its owners are gone'
        elif duty := duty_for(objects, key, tree):
            yield f'{key} {duty}'


def is_held(objects, key):
    """Whether a deletion waits for the user."""
    if key.resource == CLAIMS:
        return any(key in needs(pod, tree) and at(tree, 'spec.nodeName') for pod, tree in all_of(objects, PODS))
    if key.resource == NAMESPACES:
        return any(HOLD in at(tree, 'metadata.finalizers', []) for one, tree in objects.items() if one[1] == key.name)
    return HOLD in at(objects[key], 'metadata.finalizers', [])


def duty_for(objects, key, tree):
    if key.resource == NAMESPACES:
        defaults = Key(ACCOUNTS, key.name, 'default'), Key(CONFIGMAPS, key.name, 'kube-root-ca.crt')
        return not all(default in objects for default in defaults) and 'lacks the objects of every namespace'
    if key.resource == DEFINITIONS:
        return not has_condition(tree, 'Established') and 'is not established'
    if key.resource == SECRETS and tree['type'] == TOKEN_TYPE:
        return not account_of(objects, key) and 'is not deleted, although its account is gone'
    if key.resource == VOLUMES and at(tree, 'spec.persistentVolumeReclaimPolicy') == 'Delete':
        reference = at(tree, 'spec.claimRef', {})
        claim = objects.get(Key(CLAIMS, reference.get('namespace'), reference.get('name')))
        return reference.get('uid') not in (None, uid(claim)) and 'is not deleted, although its claim is gone'
    if key.resource == JOBS and not at(tree, 'spec.suspend') and not has_condition(tree, 'Complete', 'Failed'):
        is_active = any(not has_ended(pod) for _, pod in pods_of(objects, key))
        return not is_active and is_live(objects.get(Key(NAMESPACES, '', key.namespace))) and 'has no pod and no result'
    if key.resource == PODS and not at(tree, 'spec.nodeName') and not has_ended(tree):
        claims = [need for need in needs(key, tree) if need.resource == CLAIMS]
        return all(is_usable(objects, claim) for claim in claims) and 'is not scheduled'
    return None


def is_usable(objects, key):
    """Whether a claim has a volume, or gets one with its first pod."""
    claim = objects.get(key)
    has_class = Key(STORAGE_CLASSES, '', at(claim, 'spec.storageClassName')) in objects
    return is_live(claim) and (is_bound(objects, key) or (has_class and not at(claim, 'spec.volumeName')))
