"""Reads the type declarations of upstream's API packages from their text, which gofmt has formatted.

Compiling these packages would take minutes, and the newest Go.
"""
import re
from dataclasses import dataclass

from release import Release, SourceError

PRIMITIVES = {'bool', 'byte', 'float64', 'int', 'int32', 'int64', 'string', 'uint8', 'uint32', 'uint64'}
COMMENT = re.compile(r'`[^`]*`|"(?:[^"\\\n]|\\.)*"|(//[^\n]*|/\*.*?\*/)', re.S)
IMPORT = re.compile(r'^(?:import |\t)(?:(\w+) )?"([\w./-]+)"$', re.M)
DECLARATION = re.compile(r'^type (\w+) (= )?(?:struct ?\{\s*\}|struct \{(.*?)^\}|([^\n{]+)$)', re.M | re.S)
FIELD = re.compile(r'(?:(\w+)\s+)?([\w.*\[\]{}]+)\s*(?:`([^`]*)`)?')


@dataclass(frozen=True)
class Named:
    """A declared type, or a primitive one, whose package is empty."""
    package: str
    name: str


@dataclass(frozen=True)
class Pointer:
    element: Type


@dataclass(frozen=True)
class Slice:
    element: Type


@dataclass(frozen=True)
class Map:
    key: Type
    element: Type


Type = Named | Pointer | Slice | Map


@dataclass(frozen=True)
class Field:
    """A field of a struct, with its tags `json` and `protobuf` split at the commas."""
    name: str
    type: Type
    embedded: bool
    json: list[str]
    protobuf: list[str]


@dataclass(frozen=True)
class Declaration:
    """The text of a declaration, and the imports of its file."""
    imports: dict[str, str]
    alias: bool
    # The type after the name, or nothing for a struct.
    underlying: str
    body: str


class GoTypes:
    """The types of a release. A package is read when one of its types is first needed."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.packages: dict[str, dict[str, Declaration]] = {}
        self.messages: dict[str, dict[str, str]] = {}

    def fields(self, named: Named) -> list[Field]:
        """Returns the exported fields of a struct."""
        declaration, fields = self.declaration(named), []
        if declaration.underlying:
            # The type is declared as another struct.
            other = self.parse(declaration.underlying, named.package, declaration)
            return self.fields(other) if isinstance(other, Named) else []
        for line in filter(None, map(str.strip, declaration.body.splitlines())):
            if line[0].islower() and '.' not in line.split()[0]:
                continue
            match = FIELD.fullmatch(line)
            if not match:
                raise SourceError(f'cannot read a field of {named.package}.{named.name}: {line}')
            name, text, tags = match.groups('')
            values = {key: value.split(',') for key, value in re.findall(r'(\w+):"([^"]*)"', tags)}
            fields.append(Field(name or re.split(r'[.*]', text)[-1], self.parse(text, named.package, declaration),
                                not name, values.get('json', ['']), values.get('protobuf', [])))
        return fields

    def underlying(self, named: Named) -> Type | None:
        """Returns the primitive type, slice or map behind a name, or None for a struct."""
        if not named.package:
            return named
        declaration = self.declaration(named)
        if not declaration.underlying:
            return None
        parsed = self.parse(declaration.underlying, named.package, declaration)
        return self.underlying(parsed) if isinstance(parsed, Named) else parsed

    def protobuf_numbers(self, named: Named) -> dict[str, int]:
        """Returns the numbers that generated.proto gives to the fields of a struct, by their names in lower case."""
        if named.package not in self.messages:
            source = without_comments(self.release.text(f'{named.package}/generated.proto'))
            self.messages[named.package] = dict(re.findall(r'^message (\w+) \{(.*?)^\}', source, re.M | re.S))
        body = self.messages[named.package].get(named.name, '')
        return {name.lower(): int(number) for name, number in re.findall(r'(\w+) = (\d+)\b', body)}

    def parse(self, text: str, package: str, within: Declaration) -> Type:
        if text.startswith('*'):
            return Pointer(self.parse(text[1:], package, within))
        if text.startswith('[]'):
            return Slice(self.parse(text[2:], package, within))
        if text.startswith('map['):
            key, _, element = text[4:].partition(']')
            return Map(self.parse(key, package, within), self.parse(element, package, within))
        if text in PRIMITIVES:
            return Named('', text)
        prefix, _, name = text.rpartition('.')
        named = Named(within.imports[prefix] if prefix else package, name)
        declaration = self.declarations(named.package).get(name) if named.package.startswith('k8s.io/') else None
        if declaration and declaration.alias:
            return self.parse(declaration.underlying, named.package, declaration)
        return named

    def declaration(self, named: Named) -> Declaration:
        declaration = self.declarations(named.package).get(named.name)
        if declaration is None:
            raise SourceError(f'cannot find the type {named.name} in {named.package}')
        return declaration

    def declarations(self, package: str) -> dict[str, Declaration]:
        if package not in self.packages:
            files = [file for file in self.release.go_files(package) if 'generated' not in file.name]
            self.packages[package] = {}
            for file in files:
                self.packages[package] |= read_declarations(file.read_text(encoding='utf8'))
        return self.packages[package]


def read_declarations(source: str) -> dict[str, Declaration]:
    # Files for optional build tags declare the same types again.
    if re.search(r'^//go:build [^!]', source, re.M):
        return {}
    source = without_comments(source)
    imports = read_imports(source)
    return {name: Declaration(imports, bool(alias), underlying.strip(), body)
            for name, alias, body, underlying in DECLARATION.findall(source)}


def read_imports(source: str) -> dict[str, str]:
    """Returns the import paths of a file by the names under which it uses them."""
    return {alias or path.rsplit('/', 1)[-1]: path for alias, path in IMPORT.findall(source)}


def without_comments(source: str) -> str:
    return COMMENT.sub(lambda match: '' if match[1] else match[0], source)
