"""Generates the tables of the k8s crate from a release.

  resources.tsv        the discovery documents in api/discovery
  openapi-fields.tsv   the documents in api/openapi-spec/v3. They are published without enums, which a server adds
                       from pkg/generated/openapi.
  proto-fields.tsv     the tags of the Go types. Their numbers are compared with those in generated.proto.
  go-types.tsv         the Go types of fields, where they have a name
"""
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

import promoted
from gotypes import Field, GoTypes, Map, Named, Pointer, Slice, Type, read_imports, without_comments
from release import MAIN_MODULE, Release, SourceError

Row = tuple[str, ...]
Schema = dict[str, Any]

# The alpha and beta versions that Kontiki serves behind a feature gate, besides all stable versions. Of each, it has
# the types whose names match.
PREVIEW_VERSIONS = {
    ('certificates.k8s.io', 'v1beta1'): 'ClusterTrustBundle|PodCertificateRequest',
    ('resource.k8s.io', 'v1beta2'): 'DeviceTaint',
    ('scheduling.k8s.io', 'v1alpha2'): '',
    ('storagemigration.k8s.io', 'v1beta1'): '',
}

META = 'k8s.io/apimachinery/pkg/apis/meta/v1'
# Packages whose registered types are sent as protobuf, but are not resources.
OTHER_PACKAGES = ('k8s.io/api/apidiscovery/v2',)
# The same for single types.
OTHER_MESSAGES = [Named('k8s.io/apimachinery/pkg/runtime', 'Unknown')] + [Named(META, name) for name in (
    'APIGroupList', 'APIResourceList', 'APIVersions', 'CreateOptions', 'DeleteOptions', 'GetOptions', 'ListOptions',
    'PartialObjectMetadataList', 'PatchOptions', 'Status', 'UpdateOptions', 'WatchEvent')]
# The fields of types that encode themselves, and therefore have no tags: name, number, wire type and type.
SECONDS_AND_NANOS = [('(inline)seconds', '1', 'varint', 'int64'), ('(inline)nanos', '2', 'varint', 'int32')]
SELF_ENCODING = {
    Named('k8s.io/apimachinery/pkg/api/resource', 'Quantity'): [('-', '1', 'bytes', 'string')],
    Named(META, 'Time'): SECONDS_AND_NANOS,
    Named(META, 'MicroTime'): SECONDS_AND_NANOS,
    Named(META, 'Duration'): [('duration', '1', 'varint', 'int64')],
}
# A named slice of strings is a message with one field.
STRING_SLICES = ('(named string slices: ExtraValue, Verbs)', '-', 'items', '1', 'rep', 'bytes', '[]string', '')

# The extension with the enum of the items of a list, or of the values of a map.
ITEM_ENUM = 'item-enum'

HEADERS = {
    'resources.tsv': 'group version resource kind singular scope short categories verbs storageVersionHash',
    'openapi-fields.tsv': 'schema field type required default extensions',
    'proto-fields.tsv': 'package message field number cardinality wire type omit',
    'go-types.tsv': 'schema field go',
}


def generate(release: Release) -> dict[str, list[Row]]:
    """Returns the rows of each table by the name of its file."""
    versions = [version for version in group_versions(release) if is_served(*version)]
    schemas, types = read_schemas(release, versions), GoTypes(release)
    kinds = [name for name, schema in schemas.items() if 'x-kubernetes-group-version-kind' in schema]
    packages = {go_name(kind).package for kind in kinds} - {META}
    tables = {
        'resources.tsv': [row for version in versions for row in resource_rows(release, *version)],
        'openapi-fields.tsv': list(schema_rows(schemas, read_enums(release))),
        'proto-fields.tsv': message_rows(types, [*packages, *OTHER_PACKAGES]),
        'go-types.tsv': sorted(go_type_rows(types, schemas)),
    }
    return {name: promoted.added(name, [row for row in rows if is_wanted(name, row)]) for name, rows in tables.items()}


def is_wanted(table: str, row: Row) -> bool:
    group, version, name = promoted.type_of(table, row)
    return bool(re.match(PREVIEW_VERSIONS.get((group, version), ''), name))


def render(name: str, rows: Iterable[Row]) -> str:
    return ''.join('\t'.join(row) + '\n' for row in [tuple(HEADERS[name].split()), *rows])


def parse(text: str) -> list[Row]:
    return [tuple(line.split('\t')) for line in text.splitlines()[1:]]


def group_versions(release: Release) -> list[tuple[str, str]]:
    """Returns all groups and versions of a release in the order of discovery."""
    groups = release.document(f'{MAIN_MODULE}/api/discovery/apis.json')['groups']
    return [('', 'v1')] + [(group['name'], version['version']) for group in groups for version in group['versions']]


def is_served(group: str, version: str) -> bool:
    return bool(re.fullmatch(r'v\d+', version)) or (group, version) in PREVIEW_VERSIONS


def file_stem(group: str, version: str) -> str:
    return f'apis__{group}__{version}' if group else f'api__{version}'


def resource_rows(release: Release, group: str, version: str) -> Iterator[Row]:
    for resource in release.document(f'{MAIN_MODULE}/api/discovery/{file_stem(group, version)}.json')['resources']:
        kind = resource['kind']
        if (resource.get('group', group), resource.get('version', version)) != (group, version):
            kind = f"{resource.get('group', '')}/{resource.get('version', '')}/{kind}"
        yield (group, version, resource['name'], kind, resource['singularName'],
               'Namespaced' if resource['namespaced'] else 'Cluster',
               *(','.join(resource.get(key, [])) for key in ('shortNames', 'categories', 'verbs')),
               resource.get('storageVersionHash', ''))


def read_schemas(release: Release, versions: list[tuple[str, str]]) -> dict[str, Schema]:
    stems = {file_stem(*version) for version in versions} | {f'apis__{group}' for group, _ in versions if group}
    schemas: dict[str, Schema] = {}
    for stem in sorted(stems):
        document = release.document(f'{MAIN_MODULE}/api/openapi-spec/v3/{stem}_openapi.json')
        schemas = document['components']['schemas'] | schemas
    return schemas


def read_enums(release: Release) -> dict[tuple[Named, str], Schema]:
    """Returns the extension with the enum by type and field. That of the items of a list or map is indented deeper."""
    source = release.text(f'{MAIN_MODULE}/pkg/generated/openapi/zz_generated.openapi.go')
    imports = read_imports(source)
    owners = {function: Named(imports[prefix], name) for prefix, name, function in
              re.findall(r'^\t\t(\w+)\.(\w+)\{\}\.OpenAPIModelName\(\): +(schema_\w+)\(ref\)', source, re.M)}
    lines = r'^(?:func (schema_\w+)\(|\t{5}"([^"]+)": \{$|\t{7}(\t{3})?Enum: +\[\](?:interface\{\}|any)\{(.*)\},$)'
    enums, owner, field = {}, None, ''
    for function, name, deeper, values in re.findall(lines, source, re.M):
        if function:
            owner = owners.get(function)
        elif name:
            field = name
        elif owner:
            enums[owner, field] = {ITEM_ENUM if deeper else 'enum': json.loads(f'[{values}]')}
    if not enums:
        raise SourceError('cannot find the enums in zz_generated.openapi.go')
    return enums


def schema_rows(schemas: dict[str, Schema], enums: dict[tuple[Named, str], Schema]) -> Iterator[Row]:
    for name, schema in sorted(schemas.items()):
        own, kinds = extensions(schema), schema.get('x-kubernetes-group-version-kind', [])
        if kinds:
            # DeleteOptions and WatchEvent list every group. The first one stands for all.
            own['gvk'] = ['{group}/{version}/{kind}'.format(**kinds[0])]
        yield name, '-', schema_type(schema), '', '', compact(own)
        for field, value in sorted(schema.get('properties', {}).items()):
            more = extensions(value) | enums.get((go_name(name), field), {})
            required = 'required' if field in schema.get('required', []) else ''
            default = json.dumps(value['default']) if 'default' in value else ''
            yield name, field, schema_type(value), required, default, compact(more) if more else ''


def schema_type(schema: Schema) -> str:
    if '$ref' in schema:
        return str(schema['$ref']).rsplit('/', 1)[1]
    if len(schema.get('allOf', [])) == 1:
        return schema_type(schema['allOf'][0])
    if 'oneOf' in schema:
        return '|'.join(choice['type'] for choice in schema['oneOf'])
    if schema.get('type') == 'array':
        return '[]' + schema_type(schema['items'])
    if 'additionalProperties' in schema:
        return 'map:' + schema_type(schema['additionalProperties'])
    return ':'.join([schema.get('type', 'any'), *([schema['format']] if 'format' in schema else [])])


def extensions(schema: Schema) -> Schema:
    return {key.removeprefix('x-kubernetes-'): value for key, value in schema.items()
            if key.startswith('x-kubernetes-') and key != 'x-kubernetes-group-version-kind'}


def compact(value: Schema) -> str:
    return json.dumps(value, sort_keys=True, separators=(',', ':'))


def go_name(schema: str) -> Named:
    """Returns the Go type of a definition such as `io.k8s.api.core.v1.Pod`."""
    package, _, name = schema.removeprefix('io.k8s.').rpartition('.')
    return Named('k8s.io/' + package.replace('.', '/'), name)


def message_rows(types: GoTypes, packages: list[str]) -> list[Row]:
    """Returns the fields of all messages that the registered types of the packages contain."""
    pending: list[Type] = [*OTHER_MESSAGES]
    for package in packages:
        registration = without_comments(types.release.text(f'{package}/register.go'))
        pending += [Named(package, name) for name in re.findall(r'&([A-Z]\w*)\{\}', registration)]
    rows: list[Row] = [STRING_SLICES]
    for named, own_fields in SELF_ENCODING.items():
        rows += [(dotted(named.package), named.name, name, number, 'opt', wire, kind, '')
                 for name, number, wire, kind in own_fields]
    visited = set(SELF_ENCODING)
    while pending:
        current = pending.pop()
        if not isinstance(current, Named):
            pending.append(current.element)
        elif current.package and current not in visited:
            visited.add(current)
            if underlying := types.underlying(current):
                pending.append(underlying)
                continue
            fields = types.fields(current)
            tagged = [field for field in fields if len(field.protobuf) > 1]
            check_numbers(types, current, tagged)
            rows += [message_row(types, current, field) for field in tagged]
            pending += [field.type for field in fields if field.embedded or field in tagged]
    return sorted(rows, key='\t'.join)


def message_row(types: GoTypes, message: Named, field: Field) -> Row:
    wire, number, cardinality = field.protobuf[:3]
    inline = ['(inline)' + option.removeprefix('name=') for option in field.protobuf if option.startswith('name=')]
    omission = ['pointer'] * isinstance(field.type, Pointer) + [word for word in field.json[1:] if 'omit' in word]
    return (dotted(message.package), message.name, field.json[0] or ''.join(inline), number, cardinality, wire,
            protobuf_type(types, field.type), ' '.join(omission))


def protobuf_type(types: GoTypes, of: Type) -> str:
    if isinstance(of, Pointer):
        return protobuf_type(types, of.element)
    if isinstance(of, Slice):
        return 'bytes' if of.element == Named('', 'byte') else '[]' + protobuf_type(types, of.element)
    if isinstance(of, Map):
        return f'map<{protobuf_type(types, of.key)},{protobuf_type(types, of.element)}>'
    underlying, qualified = types.underlying(of), f'{dotted(of.package)}.{of.name}'
    if isinstance(underlying, Slice):
        return f'{qualified}={protobuf_type(types, underlying)}'
    if isinstance(underlying, Named):
        return underlying.name
    return protobuf_type(types, underlying) if underlying else qualified


def check_numbers(types: GoTypes, message: Named, fields: list[Field]) -> None:
    """Upstream's encoders follow generated.proto, so a tag that differs from it must not reach the table."""
    numbers = types.protobuf_numbers(message)
    tags = {field.name: int(field.protobuf[1]) for field in fields}
    if sorted(tags.values()) != sorted(numbers.values()) or any(
            numbers.get(name.lower(), number) != number for name, number in tags.items()):
        raise SourceError(f'the tags of {message.package}.{message.name} have the numbers {tags}, '
                          f'but generated.proto has {numbers}')


def dotted(package: str) -> str:
    return package.replace('/', '.')


def go_type_rows(types: GoTypes, schemas: dict[str, Schema]) -> Iterator[Row]:
    for name, schema in schemas.items():
        if 'properties' in schema:
            for field in json_fields(types, go_name(name)):
                if field.json[0] in schema['properties'] and has_named_part(types, field.type):
                    yield name, field.json[0], printed(field.type)


def json_fields(types: GoTypes, struct: Named) -> Iterator[Field]:
    """Yields the fields of a struct and of the structs that it embeds without a name in JSON."""
    for field in types.fields(struct):
        if not field.json[0] and isinstance(field.type, Named) and field.embedded:
            yield from json_fields(types, field.type)
        else:
            yield field


def has_named_part(types: GoTypes, of: Type) -> bool:
    """Returns whether a type contains a name that OpenAPI loses, which is any name but that of a struct."""
    if isinstance(of, Named):
        return bool(of.package) and types.underlying(of) is not None
    return has_named_part(types, of.element) or (isinstance(of, Map) and has_named_part(types, of.key))


def printed(of: Type) -> str:
    """Returns a type as the errors of Go's JSON decoder print it."""
    if isinstance(of, Pointer):
        return printed(of.element)
    if isinstance(of, Slice):
        return '[]' + printed(of.element)
    if isinstance(of, Map):
        return f'map[{printed(of.key)}]{printed(of.element)}'
    return f"{of.package.rsplit('/', 1)[1]}.{of.name}" if of.package else of.name
