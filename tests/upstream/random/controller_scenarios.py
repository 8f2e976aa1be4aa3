"""Generates controller scenarios: workloads with Services, budgets, claims and quotas, and disturbances of them.

A step changes one thing, and the next one waits until the controllers are at rest. The comments name the situations
that the generator avoids because upstream's result depends on chance there.
"""

from random import Random

import controller_objects as objects
from controller_objects import EDITABLE, HOLD, NODES
from lockstep import Json, Step

DISTURBANCES = 8
KINDS = {'Deployment': 6, 'StatefulSet': 6, 'Job': 5, 'DaemonSet': 3, 'ReplicaSet': 2, 'ReplicationController': 1}


def generate(seed: int) -> list[Step]:
    return Generator(Random(f'controllers {seed}')).scenario()


def generate_gated(seed: int) -> list[Step]:
    """A scenario whose StatefulSets may replace several pods at a time."""
    generator = Generator(Random(f'gated controllers {seed}'))
    for made in generator.workloads.values():
        if made['kind'] == 'StatefulSet':
            made['spec']['updateStrategy'] = objects.rolling(maxUnavailable=generator.random.choice([1, 2, 3, '50%']))
    return generator.scenario()


class Generator:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.steps: list[Step] = []
        kinds = random.choices(list(KINDS), list(KINDS.values()), k=2 if random.random() < 0.15 else 1)
        named = zip(('web', 'db'), kinds, strict=False)
        self.workloads = {app: objects.workload(random, kind, app) for app, kind in named}
        self.app, self.kind = 'web', kinds[0]
        self.beside = {name for name in ('Service', 'PodDisruptionBudget', 'ResourceQuota') if random.random() < 0.4}
        # If two controllers or two ordinals wait for room in a quota, the first to try gets it.
        is_alone = kinds in (['ReplicaSet'], ['ReplicationController'], ['StatefulSet'])
        is_parallel = self.workloads['web']['spec'].get('podManagementPolicy') == 'Parallel'
        self.tight = 'ResourceQuota' in self.beside and is_alone and not is_parallel
        self.troubled: dict[str, Step] = {}
        self.made = 0

    def scenario(self) -> list[Step]:
        random = self.random
        self.setup()
        for _ in range(DISTURBANCES):
            self.app = random.choice(list(self.workloads))
            self.kind = self.workloads[self.app]['kind']
            verbs = {
                self.roll: 0 if self.kind == 'Job' else 5,
                self.resize: 0 if self.kind in ('Job', 'DaemonSet') else 3,
                self.edit: 3,
                self.end_pod: 8 if self.kind == 'Job' else 2,
                self.disturb_pod: 4,
                self.disturb_node: 3,
                self.flap_node: 0.5,
                self.delete_owner: 1.2,
                self.add_stray: 0.7,
                self.edit_neighbour: len(self.beside) * 0.6,
                self.delete_claim: 1.5 * ('volumeClaimTemplates' in self.workloads[self.app]['spec']),
            }
            random.choices(list(verbs), list(verbs.values()))[0]()
            while random.random() < 0.5:
                self.add({'kubelets': random.choice([['start'], ['start'], ['stop']])})
        for restore in self.troubled.values():
            self.add(restore)
        for action in ('stop', 'start') * 2:
            self.add({'kubelets': [action]})
        # A controller that reacts late on one side still shows in the last step.
        return [*self.steps, {'kubelets': [], 'wait': 4}]

    def setup(self) -> None:
        random = self.random
        self.steps.append({'nodes': {name: objects.node(name) for name in NODES}, 'setup': True})
        first = []
        if count := sum('volumeClaimTemplates' in made['spec'] for made in self.workloads.values()):
            # Released volumes are not used again, and it is arbitrary which claim gets the last free one.
            first += objects.storage(random, 9 * count)
        if 'ResourceQuota' in self.beside:
            first.append(objects.quota(random.randint(1, 3) if self.tight else 40))
        if first:
            self.steps.append({'create': first})
        if 'Service' in self.beside:
            self.steps.append({'create': objects.service(random, 'web')})
        if 'PodDisruptionBudget' in self.beside:
            self.steps.append({'create': objects.budget(random, 'web')})
        for made in self.workloads.values():
            self.add({'create': made})
        for _ in range(random.randint(1, 3)):
            self.add({'kubelets': ['start']})

    def add(self, step: Step) -> None:
        if not self.tight:
            self.steps.append(step)
            return
        # After a refusal, a controller tries again after a pause that grows, or when its object changes.
        self.made += 1
        nudge = {'patch': {self.owner(): {'metadata': {'annotations': {'nudge': str(self.made)}}}}}
        self.steps += [{**step, 'unseen': True}, {**nudge, 'setup': True}]

    def owner(self) -> str:
        return f'{self.kind}/{self.app}'

    def pod(self) -> str:
        return f'Pod/@{self.app}/{self.random.randrange(12)}'

    def patch_spec(self, spec: Json) -> None:
        self.add({'patch': {self.owner(): {'spec': spec}}})

    def roll(self) -> None:
        image = self.random.choice(['app:1', 'app:2', 'app:2', 'app:3', 'app:broken'])
        self.patch_spec({'template': {'spec': {'containers': [{'name': 'c', 'image': image}]}}})

    def resize(self) -> None:
        self.add({'scale': {self.owner(): self.random.randint(0, 4)}})

    def edit(self) -> None:
        field = self.random.choice(list(EDITABLE[self.kind]))
        value = self.random.choice(EDITABLE[self.kind][field])
        if field == 'parallelism' and self.workloads[self.app]['spec'].get('completionMode') == 'Indexed':
            # If only some pods must go, their indexes depend on whether all were created in the same second.
            value = {1: 0, 2: 3}.get(value, value)
        self.patch_spec({field: value})

    def end_pod(self) -> None:
        self.add({'exit': {self.pod(): self.random.choice([0, 0, 1, 3])}})

    def disturb_pod(self) -> None:
        pod = self.pod()
        steps: list[Step] = [
            {'delete': pod},
            {'evict': pod},
            {'evict': pod},
            {'unready': pod},
            {'patch': {pod: {'metadata': {'labels': {'app': 'other'}}}}},
            {'patch': {f'{pod}/deleting': {'metadata': {'$deleteFromPrimitiveList/finalizers': [HOLD]}}}},
        ]
        if self.kind != 'Job':
            steps += [{'delete': self.random.choice([pod, f'{pod}/deleting']), 'with': {'gracePeriodSeconds': 0}}]
            steps += [{'patch': {pod: {'metadata': {'ownerReferences': None}}}}]
        self.add(self.random.choice(steps))

    def disturb_node(self) -> None:
        name = self.random.choice([NODES[0], NODES[0], NODES[1]])
        if name in self.troubled:
            self.add(self.troubled.pop(name))
            return
        taints = objects.node(name)['taints']

        def patch(part: Json) -> Step:
            return {'patch': {f'Node/{name}': part}}

        def taint(effect: str) -> Step:
            return patch({'spec': {'taints': [*taints, {'key': 'trouble', 'effect': effect}]}})

        def pool(label: str) -> Step:
            return patch({'metadata': {'labels': {'pool': label}}})

        wake = {'wake': name}
        troubles: list[tuple[float, Step, Step]] = [
            (2, {'cordon': name}, {'uncordon': name}),
            (2, taint('NoExecute'), patch({'spec': {'taints': taints}})),
            (1, taint('NoSchedule'), patch({'spec': {'taints': taints}})),
            (1, pool('other'), pool('main')),
            (3, {'down': name}, wake),
            (0.5, {'silence': name}, wake),
        ]
        # A Job pauses by the clock after a pod that has failed without its kubelet.
        if all(made['kind'] != 'Job' for made in self.workloads.values()):
            troubles.append((0.8, {'remove': name}, {'nodes': {name: objects.node(name)}}))
        _, trouble, self.troubled[name] = self.random.choices(troubles, [weight for weight, _, _ in troubles])[0]
        self.add(trouble)

    def flap_node(self) -> None:
        """The node fails, recovers or falls silent, and then reports a failure again."""
        name = NODES[0]
        if name in self.troubled:
            self.add(self.troubled.pop(name))
        for verb in ('down', self.random.choice(['wake', 'wake', 'wake', 'silence']), 'down'):
            self.add({verb: name})
        self.troubled[name] = {'wake': name}

    def delete_owner(self) -> None:
        policy = self.random.choice(['Orphan', 'Orphan', 'Foreground', 'Background'])
        self.add({'delete': self.owner(), 'with': {'propagationPolicy': policy}})
        if self.random.random() < 0.5:
            self.add({'kubelets': ['stop']})
        if 'finalizers' in self.workloads[self.app]['metadata']:
            self.add({'patch': {self.owner(): {'metadata': {'$deleteFromPrimitiveList/finalizers': [HOLD]}}}})
        self.add({'create': self.workloads[self.app]})

    def add_stray(self) -> None:
        """A pod without an owner that matches the selector of the workload."""
        self.made += 1
        made = objects.template(self.random, self.app)
        name = f'{self.app}-{self.made % 4}' if self.kind == 'StatefulSet' else f'stray-{self.made}'
        # The labels come later. Otherwise the deletion of a surplus pod races with its binding.
        metadata = {**made['metadata'], 'name': name, 'labels': {'app': 'stray'}}
        self.add({'create': {'kind': 'Pod', 'metadata': metadata, 'spec': made['spec']}})
        self.add({'patch': {f'Pod/{name}': {'metadata': {'labels': made['metadata']['labels']}}}})

    def edit_neighbour(self) -> None:
        random = self.random
        match random.choice(sorted(self.beside)):
            case 'Service':
                spec = objects.some(random, objects.SERVICE | {'selector': [{'app': 'other'}, {'app': 'web'}, None]})
                spec.pop('ports', None)
                self.add({'patch': {'Service/web': {'spec': spec}}})
            case 'PodDisruptionBudget':
                self.add({'patch': {'PodDisruptionBudget/web': {'spec': objects.budget_bounds(random)}}})
            case _:
                pods = random.randint(0, 4) if self.tight else random.randint(30, 50)
                self.add({'patch': {'ResourceQuota/all': {'spec': {'hard': {'pods': str(pods)}}}}})

    def delete_claim(self) -> None:
        self.add({'delete': f'PersistentVolumeClaim/data-{self.app}-{self.random.randrange(3)}'})
