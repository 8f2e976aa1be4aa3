"""Finds the files of one release of upstream in its source tree."""
import json
from pathlib import Path
from typing import Any

MAIN_MODULE = 'k8s.io/kubernetes'
# The modules that a source tree has in staging/src.
STAGED_MODULES = ('k8s.io/api', 'k8s.io/apimachinery', 'k8s.io/apiextensions-apiserver', 'k8s.io/kube-aggregator',
                  'k8s.io/apiserver')


class SourceError(Exception):
    """A file of upstream is missing, or has a form that this program does not read."""


class Release:
    """The folders of a release by the paths of its modules."""

    def __init__(self, version: str, modules: dict[str, Path]) -> None:
        self.version, self.modules = version, modules

    @classmethod
    def in_tree(cls, version: str, tree: Path) -> Release:
        """Uses a checkout or an unpacked source archive of Kubernetes."""
        return cls(version, {MAIN_MODULE: tree} | {module: tree / 'staging/src' / module for module in STAGED_MODULES})

    def path(self, import_path: str) -> Path:
        """Returns the file or folder with a path such as `k8s.io/api/core/v1`."""
        parts = import_path.split('/')
        folder = self.modules.get('/'.join(parts[:2]))
        if folder is None or not folder.joinpath(*parts[2:]).exists():
            raise SourceError(f'Kubernetes {self.version} has no {import_path}')
        return folder.joinpath(*parts[2:])

    def text(self, import_path: str) -> str:
        return self.path(import_path).read_text(encoding='utf8')

    def document(self, import_path: str) -> dict[str, Any]:
        document: dict[str, Any] = json.loads(self.text(import_path))
        return document

    def go_files(self, package: str) -> list[Path]:
        """Returns the files of a Go package without its tests."""
        return sorted(file for file in self.path(package).glob('*.go') if not file.name.endswith('_test.go'))
