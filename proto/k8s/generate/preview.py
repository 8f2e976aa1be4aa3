"""Generates the rows that the next release adds to the types of the served one, from its module k8s.io/api.

The module has no OpenAPI documents, so their rows are derived from the Go types and from the markers in their comments.
"""
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import tables
from gotypes import Field, GoTypes, Map, Named, Pointer, Slice, Type
from release import Release, SourceError
from tables import Row

API = 'k8s.io/api'
MODULES = (API, 'k8s.io/apimachinery')
SCALARS = {'bool': 'boolean', 'int32': 'integer:int32', 'int64': 'integer:int64', 'string': 'string'}
ZEROS = {'bool': 'false', 'int32': '0', 'int64': '0', 'string': '""'}
# The extensions of OpenAPI by the marker that sets them.
EXTENSIONS = {'listType': 'list-type', 'mapType': 'map-type', 'structType': 'map-type',
              'patchStrategy': 'patch-strategy', 'patchMergeKey': 'patch-merge-key'}
COMMENTS = r'((?:^\t?//[^\n]*\n)*)'

Markers = dict[str, list[str]]


def in_module_cache(cache: Path, go_mod: str) -> Release:
    """Returns the modules in the versions that a go.mod requires."""
    versions = dict(re.findall(r'^\t(\S+) (v\S+)$', go_mod, re.M))
    modules = {module: cache / f'{module}@{versions[module]}' for module in MODULES}
    return Release(versions[API].replace('v0.', '1.', 1), modules)


def generate(release: Release, served: dict[str, list[Row]]) -> dict[str, list[Row]]:
    """Returns the further rows of each table. Types and fields that the release removes or changes stay as they are."""
    source = MarkedTypes(release)
    known = {row[:2] for row in served['openapi-fields.tsv']}
    pending = [name for name, field in known if field == '-' and source.has(tables.go_name(name))]
    visited = set(pending)
    schema_rows: list[Row] = []
    go_rows: list[Row] = []
    while pending:
        name = pending.pop()
        if (name, '-') not in known:
            schema_rows.append(source.definition_row(name))
        for owner, field in source.json_fields(tables.go_name(name)):
            if (name, field.json[0]) in known:
                continue
            row = source.field_row(name, owner, field)
            schema_rows.append(row)
            if tables.has_named_part(source.types, field.type):
                go_rows.append((name, field.json[0], tables.printed(field.type)))
            reached = re.sub(r'^(\[\]|map:)+', '', row[2])
            if reached.startswith('io.k8s.api.') and reached not in visited:
                visited.add(reached)
                pending.append(reached)
    structs = {tables.go_name(name) for name in visited}
    return {'openapi-fields.tsv': sorted(schema_rows), 'go-types.tsv': sorted(go_rows),
            'proto-fields.tsv': message_rows(source, structs, served['proto-fields.tsv'])}


def message_rows(source: MarkedTypes, structs: set[Named], served: list[Row]) -> list[Row]:
    """Returns the new fields of the messages of these structs, and of those that they embed."""
    known = {row[:3] for row in served}
    embedded = {owner for struct in structs for owner, _ in source.json_fields(struct) if source.has(owner)}
    rows: list[Row] = []
    for message in structs | embedded:
        tagged = [field for field in source.types.fields(message) if len(field.protobuf) > 1]
        tables.check_numbers(source.types, message, tagged)
        rows += [tables.message_row(source.types, message, field) for field in tagged]
    return sorted((row for row in rows if row[:3] not in known), key='\t'.join)


class MarkedTypes:
    """The types of a release together with their markers, such as `+listType=map`."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.types = GoTypes(release)
        self.texts: dict[str, str] = {}

    def has(self, named: Named) -> bool:
        package = named.package.removeprefix(API + '/')
        if package == named.package or not (self.release.modules[API] / package).is_dir():
            return False
        return named.name in self.types.declarations(named.package)

    def json_fields(self, struct: Named) -> Iterator[tuple[Named, Field]]:
        """Yields the members of a struct in JSON, each with the struct that declares it."""
        for field in self.types.fields(struct):
            if not field.json[0] and isinstance(field.type, Named) and field.embedded:
                yield from self.json_fields(field.type)
            elif field.json[0] != '-':
                yield struct, field

    def definition_row(self, name: str) -> Row:
        return name, '-', 'object', '', '', tables.compact(extensions(self.of_type(tables.go_name(name))))

    def field_row(self, name: str, owner: Named, field: Field) -> Row:
        markers = self.of_field(owner, field)
        is_omitted = 'omitempty' in field.json[1:]
        is_required = 'required' in markers or not ('optional' in markers or is_omitted)
        more = extensions(markers)
        value = field.type.element if isinstance(field.type, Pointer) else field.type
        if isinstance(value, Named) and (enum := self.enum(value)):
            more['enum'] = enum
        elif not isinstance(value, Named) and isinstance(value.element, Named) and (enum := self.enum(value.element)):
            more[tables.ITEM_ENUM] = enum
        default = self.default(field.type, markers, is_omitted)
        return (name, field.json[0], self.schema_type(field.type), 'required' if is_required else '', default,
                tables.compact(more) if more else '')

    def default(self, of: Type, markers: Markers, is_omitted: bool) -> str:
        if 'default' in markers:
            try:
                return json.dumps(json.loads(markers['default'][0]))
            except ValueError:
                raise SourceError(f"cannot read the default {markers['default'][0]}") from None
        if not isinstance(of, Named):
            return ''
        underlying = self.types.underlying(of)
        if underlying is None:
            return '' if of in tables.SELF_ENCODING or of.name in ('IntOrString', 'RawExtension') else '{}'
        return ZEROS[underlying.name] if isinstance(underlying, Named) and not is_omitted else ''

    def schema_type(self, of: Type) -> str:
        if isinstance(of, Pointer):
            return self.schema_type(of.element)
        if isinstance(of, Slice):
            return 'string:byte' if of.element == Named('', 'byte') else '[]' + self.schema_type(of.element)
        if isinstance(of, Map):
            return 'map:' + self.schema_type(of.element)
        if not of.package:
            return SCALARS[of.name]
        underlying = self.types.underlying(of)
        if underlying:
            return self.schema_type(underlying)
        return f"io.k8s.{tables.dotted(of.package.removeprefix('k8s.io/'))}.{of.name}"

    def enum(self, named: Named) -> list[str]:
        if not self.has(named) or not {'enum', 'k8s:enum'} & set(self.of_type(named)):
            return []
        constant = rf'^(?:const |\t)\w+\s+(?:{named.name}\s*= |= {named.name}\()"([^"]*)"'
        return sorted(set(re.findall(constant, self.text(named.package), re.M)))

    def of_type(self, named: Named) -> Markers:
        # A blank line may separate the markers from the description.
        found = re.search(rf'((?:^//[^\n]*\n)*\n?(?:^//[^\n]*\n)*)^type {named.name} ', self.text(named.package), re.M)
        return read_markers(found[1] if found else '')

    def of_field(self, owner: Named, field: Field) -> Markers:
        body = re.search(rf'^type {owner.name} struct \{{\n(.*?)^\}}', self.text(owner.package), re.M | re.S)
        found = re.search(rf'{COMMENTS}^\t(?:\w+\.)?{field.name}\s', body[1] if body else '', re.M)
        return read_markers(found[1] if found else '')

    def text(self, package: str) -> str:
        if package not in self.texts:
            files = [file for file in self.release.go_files(package) if 'generated' not in file.name]
            self.texts[package] = ''.join(file.read_text(encoding='utf8') for file in files)
        return self.texts[package]


def read_markers(comments: str) -> Markers:
    markers: Markers = {}
    for name, value in re.findall(r'^\s*// *\+([\w:]+)(?:=(.*))?$', comments, re.M):
        markers.setdefault(name, []).append(value.strip())
    return markers


def extensions(markers: Markers) -> dict[str, Any]:
    found: dict[str, Any] = {name: markers[marker][0] for marker, name in EXTENSIONS.items() if marker in markers}
    return found | ({'list-map-keys': markers['listMapKey']} if 'listMapKey' in markers else {})
