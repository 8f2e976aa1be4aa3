"""Tests of the readers and of the report on small trees. `./x test recorded` runs them."""
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import preview
import report
import tables
from gotypes import GoTypes, Named
from release import Release, SourceError

PACKAGE = 'k8s.io/api/demo/v1'
STAGED = 'staging/src/k8s.io/'
TYPES = '''package v1

type Mode string

type Box struct {
\t// A comment with `quotes` and a { brace.
\tMode  *Mode          `json:"mode,omitempty" protobuf:"bytes,1,opt,name=mode"`
\tSizes map[Mode]int32 `json:"sizes" protobuf:"bytes,2,rep,name=sizes"` // at the end
\tcache []byte
}
'''
NEXT_TYPES = '''package v1

// +enum
type Mode string

const (
\tOpen Mode = "Open"
\tShut      = Mode("Shut")
)

type Box struct {
\tMode *Mode `json:"mode,omitempty" protobuf:"bytes,1,opt,name=mode"`
\t// +optional
\t// +listType=map
\t// +listMapKey=name
\tLids []Lid `json:"lids" protobuf:"bytes,2,rep,name=lids"`
}

// +structType=atomic
type Lid struct {
\tName  string `json:"name" protobuf:"bytes,1,opt,name=name"`
\tModes []Mode `json:"modes,omitempty" protobuf:"bytes,2,rep,name=modes"`
}
'''
NEXT_MESSAGES = 'message Box {\n  mode = 1;\n  lids = 2;\n}\nmessage Lid {\n  name = 1;\n  modes = 2;\n}\n'
MESSAGES = 'message Box {\n  optional string mode = 1;\n  map<string, int32> sizes = 2;\n}\n'
GATES = '''# A header.
- name: Early
  versionedSpecs:
  - default: false
    lockToDefault: false
    preRelease: Alpha
    version: "1.9"
  - default: true
    lockToDefault: true
    preRelease: GA
    version: "1.11"
'''
ROLES = '''items:
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata:
    name: reader
    namespace: demo
  rules:
  - apiGroups:
    - ""
    - apps
    resources:
    - boxes
    verbs:
    - get
  - apiGroups:
    - apps
    resources:
    - boxes
    verbs:
    - list
  - nonResourceURLs:
    - /version
    verbs:
    - '*'
kind: List
'''
LIBRARY = '''var declarations = map[string][]cel.FunctionOpt{
\t// "commented": {
\t"size": {
\t\tcel.MemberOverload("box_size", nil),
\t\tcel.Overload("size_box", nil)},
}

var other = cel.Function("open", cel.MemberOverload("box_open", nil))

func more() {
	declarations["close"] = []cel.FunctionOpt{cel.MemberOverload("box_close", nil)}
}
'''


class Readers(unittest.TestCase):
    def release(self, files: dict[str, str], version: str = '1.10.0') -> Release:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        for name, text in files.items():
            Path(folder.name, name).parent.mkdir(parents=True, exist_ok=True)
            Path(folder.name, name).write_text(text, encoding='utf8')
        return Release.in_tree(version, Path(folder.name))

    def go_types(self, types: str = TYPES, messages: str = MESSAGES) -> GoTypes:
        return GoTypes(self.release({STAGED + 'api/demo/v1/types.go': types,
                                     STAGED + 'api/demo/v1/generated.proto': messages}))

    def test_tags_become_rows(self) -> None:
        types, box = self.go_types(), Named(PACKAGE, 'Box')
        self.assertEqual([tables.message_row(types, box, field)[2:] for field in types.fields(box)], [
            ('mode', '1', 'opt', 'bytes', 'string', 'pointer omitempty'),
            ('sizes', '2', 'rep', 'bytes', 'map<string,int32>', '')])
        self.assertEqual([tables.printed(field.type) for field in types.fields(box)], ['v1.Mode', 'map[v1.Mode]int32'])

    def test_a_tag_must_have_the_number_of_the_protobuf_definition(self) -> None:
        box = Named(PACKAGE, 'Box')
        swapped = MESSAGES.replace('mode = 1', 'mode = 2').replace('sizes = 2', 'sizes = 1')
        for messages in (swapped, MESSAGES.replace('}', '  optional bool more = 3;\n}')):
            types = self.go_types(messages=messages)
            with self.assertRaisesRegex(SourceError, 'generated.proto has'):
                tables.check_numbers(types, box, types.fields(box))

    def test_a_field_of_an_unknown_form_is_an_error(self) -> None:
        with self.assertRaisesRegex(SourceError, 'cannot read a field'):
            self.go_types(TYPES.replace('cache []byte', 'Width, Height int32')).fields(Named(PACKAGE, 'Box'))

    def test_the_preview_has_the_new_fields_and_the_types_that_they_reach(self) -> None:
        box, lid = 'io.k8s.api.demo.v1.Box', 'io.k8s.api.demo.v1.Lid'
        added = preview.generate(self.go_types(NEXT_TYPES, NEXT_MESSAGES).release, {
            'openapi-fields.tsv': [(box, '-'), (box, 'mode')],
            'proto-fields.tsv': [('k8s.io.api.demo.v1', 'Box', 'mode')]})
        self.assertEqual(added['openapi-fields.tsv'], [
            (box, 'lids', f'[]{lid}', '', '', '{"list-map-keys":["name"],"list-type":"map"}'),
            (lid, '-', 'object', '', '', '{"map-type":"atomic"}'),
            (lid, 'modes', '[]string', '', '', '{"item-enum":["Open","Shut"]}'),
            (lid, 'name', 'string', 'required', '""', '')])
        self.assertEqual([row[1:4] for row in added['proto-fields.tsv']],
                         [('Box', 'lids', '2'), ('Lid', 'modes', '2'), ('Lid', 'name', '1')])

    def test_a_missing_file_is_named(self) -> None:
        with self.assertRaisesRegex(SourceError, 'has no k8s.io/kubernetes/api/discovery/apis.json'):
            tables.generate(self.release({}))

    def test_the_command_needs_each_source_tree(self) -> None:
        for arguments, flag in [(['--check'], '--source'), (['1.999.0', '--source', '.'], '--from-source')]:
            result = subprocess.run([sys.executable, Path(__file__).with_name('run'), *arguments],
                                    capture_output=True, text=True, check=False)
            self.assertEqual(result.returncode, 2)
            self.assertIn(flag, result.stderr.splitlines()[-1])

    def test_gates_have_the_state_of_their_release(self) -> None:
        files = {'test/compatibility_lifecycle/reference/versioned_feature_list.yaml': GATES}
        self.assertEqual([report.feature_gates(self.release(files, f'1.{minor}.0')) for minor in (8, 10, 11)],
                         [{}, {'Early': {'Alpha', 'off'}}, {'Early': {'GA', 'on', 'locked'}}])

    def test_the_rules_of_a_role_are_merged(self) -> None:
        folder = 'plugin/pkg/auth/authorizer/rbac/bootstrappolicy/testdata'
        release = self.release({f'{folder}/{file}.yaml': ROLES for file in report.ROLE_FILES})
        self.assertEqual(report.roles(release),
                         {'Role demo/reader': {'core/boxes get', 'apps/boxes get,list', '/version *'}})

    def test_cel_functions_have_their_overloads(self) -> None:
        release = self.release({STAGED + 'apiserver/pkg/cel/library/box.go': LIBRARY})
        self.assertEqual(report.cel_functions(release),
                         {'box: size': {'box_size', 'size_box'}, 'box: open': {'box_open'},
                          'box: close': {'box_close'}})

    def test_changes_are_new_changed_or_removed(self) -> None:
        old, new = {'a': {'1'}, 'b': {'1', '2'}, 'c': {'1'}}, {'a': {'1'}, 'b': {'2', '3'}, 'd': {'4'}}
        self.assertEqual(report.compare(old, new, {'d': 'on'}),
                         {'new': ['`d` (on): 4'], 'changed': ['`b`: -1; +3'], 'removed': ['`c`']})
