"""Lists what differs between two releases of upstream, and says where Kontiki has the code for it.

Each section reads an inventory from a release: the names of things, each with a set of facts. A thing has changed if
its facts have.
"""
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

import tables
from gotypes import without_comments
from release import MAIN_MODULE, Release, SourceError
from tables import Row

Inventory = dict[str, set[str]]

ROLE_FILES = ('cluster-roles', 'controller-roles', 'namespace-roles', 'cluster-role-bindings',
              'controller-role-bindings', 'namespace-role-bindings')


@dataclass
class Section:
    title: str
    # The code or table that a maintainer has to change.
    code: str
    inventory: Inventory
    # Remarks on things, which are printed but not compared.
    remarks: dict[str, str] = field(default_factory=dict)


def write(old: Release, new: Release) -> str:
    """Returns the report as Markdown."""
    lines = [f'# From Kubernetes {old.version} to {new.version}']
    for before, after in zip(sections(old), sections(new), strict=True):
        changes = compare(before.inventory, after.inventory, before.remarks | after.remarks)
        counts = ', '.join(f'{len(entries)} {word}' for word, entries in changes.items())
        lines += ['', f'## {after.title}: {counts}']
        if any(changes.values()):
            lines += ['', f'Code: {after.code}', '']
            lines += [f'- {word} {entry}' for word, entries in changes.items() for entry in entries]
    return '\n'.join(lines) + '\n'


def compare(old: Inventory, new: Inventory, remarks: dict[str, str]) -> dict[str, list[str]]:
    def entry(name: str, facts: list[str]) -> str:
        remark = f' ({remarks[name]})' if name in remarks else ''
        return f'`{name}`{remark}' + (': ' + '; '.join(facts) if facts else '')

    def difference(name: str) -> list[str]:
        return [sign + fact for sign, facts in (('-', old[name] - new[name]), ('+', new[name] - old[name]))
                for fact in sorted(facts)]

    return {
        'new': [entry(name, sorted(new[name])) for name in sorted(new.keys() - old.keys())],
        'changed': [entry(name, difference(name)) for name in sorted(old.keys() & new.keys()) if difference(name)],
        'removed': [entry(name, []) for name in sorted(old.keys() - new.keys())],
    }


def sections(release: Release) -> list[Section]:
    rows, gates = tables.generate(release), feature_gates(release)
    served = {f'{group}/{version}': 'Kontiki serves it' for group, version in tables.PREVIEW_VERSIONS}
    result = [
        Section('API versions', 'PREVIEW_VERSIONS in proto/k8s/generate/tables.py, apiserver/kinds/src/gates',
                {f'{group}/{version}': set() for group, version in tables.group_versions(release)}, served),
        Section('Kinds', 'apiserver/kinds, tests/upstream/fields/bases', kinds(rows['resources.tsv'])),
        Section('Types', 'the kinds that contain them', types(rows['openapi-fields.tsv'])),
        Section('Fields', 'apiserver/kinds, the component that acts on the field, tests/upstream/fields/bases',
                fields(rows), field_gates(release, rows['openapi-fields.tsv'], gates)),
        Section('Feature gates', 'the component with the feature, if the gate is on', gates,
                {name: 'on' if 'on' in facts else 'off' for name, facts in gates.items()}),
        Section('Roles and bindings', 'apiserver/access/src/bootstrap', roles(release)),
        Section('CEL functions', 'apiserver/cel', cel_functions(release)),
        Section('CEL environment', 'apiserver/cel', cel_environment(release)),
        Section('Controllers', 'controllers', names_in(
            release, 'cmd/kube-controller-manager/names/controller_names.go', r'= "([\w-]+)"')),
        Section('Admission plugins', 'the admission of apiserver', names_in(
            release, 'pkg/kubeapiserver/options/plugins.go', r'(\w+)\.PluginName')),
        Section('Conformance tests', 'tests/upstream/conformance/tests.tsv', names_in(
            release, 'test/conformance/testdata/conformance.yaml', r'(?m)^- testname: (.*(?:\n    .*)*)')),
    ]
    # An empty inventory would report that all is removed, or that nothing has changed.
    for section in result:
        if not section.inventory:
            raise SourceError(f'Kubernetes {release.version}: found nothing for the section "{section.title}"')
    return result


def kinds(resources: list[Row]) -> Inventory:
    columns = tables.HEADERS['resources.tsv'].split()[3:]
    return {'/'.join(row[:3]).lstrip('/'): labelled(columns, row[3:]) for row in resources}


def types(schemas: list[Row]) -> Inventory:
    return {short(row[0]): labelled(['type', 'extensions'], (row[2], row[5].replace('{}', '')))
            for row in schemas if row[1] == '-'}


def fields(rows: dict[str, list[Row]]) -> Inventory:
    inventory = {f'{short(schema)}.{name}': labelled(['type', '', 'default', 'extensions'], (short(kind), *rest))
                 for schema, name, kind, *rest in rows['openapi-fields.tsv'] if name != '-'}
    for package, message, name, number, _, _, _, omission in rows['proto-fields.tsv']:
        schema = f"io.k8s.{package.removeprefix('k8s.io.')}.{message}"
        inventory.get(f'{short(schema)}.{name}', set()).update(labelled(['number', ''], (number, omission)))
    return inventory


def field_gates(release: Release, schemas: list[Row], gates: Inventory) -> dict[str, str]:
    """Returns the feature gates of fields and their defaults, from the comments in generated.proto."""
    remarks = {}
    for prefix in {schema.rpartition('.')[0] for schema, *_ in schemas}:
        source = release.text(tables.go_name(prefix + '.').package + '/generated.proto')
        for message, body in re.findall(r'^message (\w+) \{(.*?)^\}', source, re.M | re.S):
            for comment, name in re.findall(r'((?:^  //.*\n)+)  \w.* (\w+) = \d+', body, re.M):
                names = re.findall(r'\w+', ','.join(re.findall(r'\+featureGate=(\S+)', comment)))
                states = [f"gate {gate} is {'on' if 'on' in gates[gate] else 'off'}" for gate in names if gate in gates]
                if states:
                    remarks[f'{short(prefix)}.{message}.{name}'] = ', '.join(states)
    return remarks


def feature_gates(release: Release) -> Inventory:
    """Returns the default and the stage that each gate has in this release."""
    source = release.text(f'{MAIN_MODULE}/test/compatibility_lifecycle/reference/versioned_feature_list.yaml')
    minor, inventory = int(release.version.split('.')[1]), {}
    for gate in source.split('\n- name: ')[1:]:
        name, *specs = gate.split('\n  - ')
        for spec in specs:
            values = dict(re.findall(r'(\w+): "?([\w.]+)', spec))
            if int(values['version'].split('.')[1]) <= minor:
                facts = {'on' if values['default'] == 'true' else 'off', values['preRelease']}
                inventory[name.split()[0]] = facts | ({'locked'} if values['lockToDefault'] == 'true' else set())
    return inventory


def roles(release: Release) -> Inventory:
    """Returns the permissions of the default roles and the subjects of their bindings, with the default gates."""
    inventory: Inventory = {}
    for file in ROLE_FILES:
        source = release.text(f'{MAIN_MODULE}/plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata/{file}.yaml')
        for item in source.split('\n- ')[1:]:
            metadata = yaml_block(item, 'metadata')
            name = '/'.join(value for key in ('namespace', 'name') for value in yaml_values(metadata, key))
            kind = re.findall(r'^  kind: (\w+)', item, re.M)[0]
            subjects = re.findall(r'name: (\S+)', yaml_block(item, 'subjects'))
            inventory[f'{kind} {name}'] = set(permissions(yaml_block(item, 'rules'))) | set(subjects)
    return inventory


def permissions(rules: str) -> Iterator[str]:
    """Yields the verbs for each resource or path, so that the way in which rules are grouped makes no difference."""
    verbs: Inventory = defaultdict(set)
    for rule in ('\n' + rules).split('\n  - ')[1:]:
        groups, resources, names, paths, own = (yaml_values('    ' + rule, key) for key in (
            'apiGroups', 'resources', 'resourceNames', 'nonResourceURLs', 'verbs'))
        named = ' named ' + ','.join(names) if names else ''
        for target in [f"{group or 'core'}/{resource}{named}" for group in groups for resource in resources] + paths:
            verbs[target].update(own)
    return (f"{target} {','.join(sorted(own))}" for target, own in verbs.items())


def yaml_block(item: str, key: str) -> str:
    """Returns the lines below a key of an item of the top-level list."""
    return ''.join(re.findall(rf'^  {key}:\n((?:  [ -].*\n?)*)', item, re.M))


def yaml_values(block: str, key: str) -> list[str]:
    """Returns the scalar or the list of scalars at a key that is indented by four spaces."""
    found = re.search(rf'^    {key}:(?: (.*)|((?:\n    - .*)*))', block, re.M)
    values = [] if not found else [found[1]] if found[1] else found[2].split('\n    - ')[1:]
    return [value.strip('"\'') for value in values]


def cel_functions(release: Release) -> Inventory:
    """Returns the overloads of the functions in upstream's own libraries, and the names of its formats."""
    inventory: Inventory = defaultdict(set)
    # An overload belongs to the function that is named before it, or else to the Go declaration that contains it.
    pattern = (r'^(?:var|func) (\w+)|^\t+(?:\w+\[)?"([\w.]+)"(?:: (?=\{|\w+\()|\] = )'
               r'|cel\.Function\("([\w.]+)"|Overload\(\s*(?:fmt\.Sprintf\()?"([^"]+)"')
    for file in release.go_files('k8s.io/apiserver/pkg/cel/library'):
        source, function = without_comments(file.read_text(encoding='utf8')), ''
        for declaration, key, name, overload in re.findall(pattern, source, re.M) if file.name != 'test.go' else []:
            function = declaration or key or name or function
            if not declaration:
                inventory[f'{file.stem}: {function}'].update([overload] if overload else [])
    return inventory


def cel_environment(release: Release) -> Inventory:
    """Returns the libraries and options of expressions with the releases that have them, and cel-go's version."""
    source = without_comments(release.text('k8s.io/apiserver/pkg/cel/environment/base.go'))
    inventory: Inventory = defaultdict(set)
    for block in source.split('IntroducedVersion: ')[1:]:
        block = re.split(r'^\t?\}', block, maxsplit=1, flags=re.M)[0]
        versions = re.findall(r'MajorMinor\((\d+), (\d+)\)', block)
        span = ' until '.join(f'{major}.{minor}' for major, minor in versions)
        for option in re.findall(r'^\t+((?:\w+\.|UnversionedLib)\w*\(.*\)),$', block, re.M):
            if not option.startswith('version.'):
                inventory[option].add(f'from {span}')
    inventory['cel-go'].update(re.findall(r'/cel-go (v\S+)', release.text('k8s.io/apiserver/go.mod')))
    return inventory


def names_in(release: Release, file: str, pattern: str) -> Inventory:
    return {' '.join(name.split()): set() for name in re.findall(pattern, release.text(f'{MAIN_MODULE}/{file}'))}


def labelled(labels: list[str], values: Row) -> set[str]:
    return {f'{label} {value}'.strip() for label, value in zip(labels, values, strict=True) if value}


def short(name: str) -> str:
    """Shortens `io.k8s.api.core.v1.Pod` to `core.v1.Pod`."""
    return re.sub(r'io\.k8s\.(?:[\w-]+\.pkg\.(?:apis\.)?|api\.)', '', name)
