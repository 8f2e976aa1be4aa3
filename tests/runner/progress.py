"""Remembers what has passed for the present files, so that `./x test full` can be interrupted and continued."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

# The variables that name programs of other projects.
INPUTS = ('UPSTREAM', 'PROJECTS', 'CONTAINERD', 'CONTAINERD_1_7', 'OLD', 'KUBERNETES_SOURCE')
COMPLETE = 'complete'


class Progress:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.inputs = repr([os.geteuid(), *map(os.environ.get, INPUTS)])

    def has_passed(self, name: str) -> bool:
        """What has skipped a test runs again with another user or other programs."""
        file = self.folder / f'{name}.passed'
        return file.exists() and file.read_text() in (COMPLETE, self.inputs)

    def record(self, name: str, has_skipped: bool) -> None:
        (self.folder / f'{name}.passed').write_text(self.inputs if has_skipped else COMPLETE)


def id_of_files() -> str:
    """The id of the files as they are, committed or not."""

    def git(*arguments: str, **variables: str) -> str:
        return subprocess.check_output(['git', *arguments], text=True, env=os.environ | variables).strip()

    with tempfile.NamedTemporaryFile() as index:
        shutil.copyfile(git('rev-parse', '--git-path', 'index'), index.name)
        git('add', '--all', GIT_INDEX_FILE=index.name)
        return git('write-tree', GIT_INDEX_FILE=index.name)
