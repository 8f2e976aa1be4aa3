"""Chooses the stages that changed files can affect. A file that no rule knows affects everything.

Every stage of the system tier starts kontiki, so every change of the program can affect all of them. They are chosen
only for changes of their own tests or `files`, and are otherwise named as left out.
"""

import json
import os
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from model import Choice, Pattern, Stage, Tier, any_of
from stages import OWNERS, STAGES

# The folders of tests/ that are test programs, with a module for each file or folder.
PROGRAMS = ('server', 'nodes', 'upstream')
# The files of the package `kontiki`, whose folder is the root.
BINARY = ('src/', 'build.rs')


@dataclass(frozen=True)
class Crate:
    name: str
    # Relative to the root, with a slash at the end.
    folder: str
    # The crates that it is built from, and those that only its tests use.
    uses: frozenset[str]
    tests_use: frozenset[str]


@dataclass
class Effects:
    # The crates whose tests are affected, and those among them whose code is.
    tested: set[str] = field(default_factory=set)
    rebuilt: set[str] = field(default_factory=set)
    stages: set[str] = field(default_factory=set)
    is_unknown: bool = False


def choose(files: Sequence[str], crates: Sequence[Crate]) -> tuple[list[Choice], dict[str, str]]:
    """Returns what to run, and for each other stage why it is left out."""
    effects = effects_of(files, crates)
    is_program = 'kontiki' in effects.rebuilt or 'tests' in effects.tested
    chosen, left_out = [], {}
    for stage in STAGES:
        # The tests in the crate `tests` are selected by their modules instead.
        own = sorted(crate for crate in effects.tested - {'tests'} if has_tests_in(stage, crate))
        starts_program = stage.name not in ('unit', 'simulator')
        is_affected = effects.is_unknown or (is_program and starts_program)
        if stage.name in ('lint', *effects.stages) or (is_affected and stage.tier is Tier.FIRST):
            chosen.append(Choice(stage))
        elif own and stage.tier is Tier.FIRST:
            only = any_of(f'package(={crate})' for crate in own) if stage.name == 'unit' else None
            chosen.append(Choice(stage, only))
            if only:
                left_out['unit'] = f'except for {", ".join(own)}: not affected'
        else:
            left_out[stage.name] = 'can be affected; ./x test system runs it' if is_affected or own else 'not affected'
    return chosen, left_out


def has_tests_in(stage: Stage, crate: str) -> bool:
    return any(pattern.program.split('::')[0] in ('*', crate) for pattern in stage.tests)


def effects_of(files: Sequence[str], crates: Sequence[Crate]) -> Effects:
    effects = Effects()
    for file in files:
        effects.stages |= {stage.name for stage in STAGES if file.startswith(stage.files)}
        add_file(effects, file, crates)
    while more := {crate.name for crate in crates if crate.uses & effects.rebuilt} - effects.rebuilt:
        effects.rebuilt |= more
    effects.tested |= effects.rebuilt | {crate.name for crate in crates if crate.tests_use & effects.rebuilt}
    return effects


def add_file(effects: Effects, file: str, crates: Sequence[Crate]) -> None:
    holders = [crate for crate in crates if file.startswith(crate.folder or BINARY)]
    crate = max(holders, key=lambda crate: len(crate.folder), default=None)
    is_listed = any(file.startswith(stage.files) for stage in STAGES)
    if file.endswith('.md') or file.startswith(('docs/', 'tests/tidy', 'tests/ledger/')):
        return
    if crate is None:
        effects.is_unknown |= not is_listed
    elif crate.name == 'tests':
        add_test_file(effects, file, is_listed)
    elif file.startswith(crate.folder + 'tests/'):
        effects.tested.add(crate.name)
        program = f'{crate.name}::{module_of(file.removeprefix(crate.folder + "tests/"))}'
        effects.stages |= OWNERS.within(Pattern(program)) - {'unit'}
    else:
        effects.rebuilt.add(crate.name)


def add_test_file(effects: Effects, file: str, is_listed: bool) -> None:
    _, program, *rest = file.split('/', 2)
    if program in PROGRAMS and rest:
        module = module_of(rest[0])
        tests = Pattern(f'tests::{program}', '' if module == 'main' else f'{module}::')
        effects.stages |= OWNERS.within(tests) - {'unit'}
    elif not is_listed:
        effects.rebuilt.add('tests')
        effects.is_unknown |= program == 'runner'


def module_of(path: str) -> str:
    return path.split('/')[0].removesuffix('.rs')


def changed_files() -> tuple[str, list[str]]:
    """Returns the commit at which the work has left its upstream branch or main, and the files that differ from it."""
    bases = (git('merge-base', 'HEAD', branch, check=False) for branch in ('@{upstream}', 'main', 'HEAD'))
    base = next(found[0] for found in bases if found)
    return base, git('diff', '--name-only', '--no-renames', base) + git('ls-files', '--others', '--exclude-standard')


def with_readers(files: Sequence[str]) -> list[str]:
    """Adds the Rust files that name a changed page in a string. Their tests compare it with the code."""
    pages = [f'-e{file}"' for file in files if file.endswith('.md')]
    return [*files, *(git('grep', '-lF', *pages, '--', '*.rs', check=False) if pages else [])]


def workspace() -> list[Crate]:
    printed = subprocess.check_output(['cargo', 'metadata', '--no-deps', '--format-version=1'])
    return [crate_of(package) for package in json.loads(printed)['packages']]


def crate_of(package: Mapping) -> Crate:
    def names(are_for_tests: bool) -> frozenset[str]:
        return frozenset(one['name'] for one in package['dependencies'] if (one['kind'] == 'dev') == are_for_tests)

    folder = os.path.relpath(package['manifest_path']).removesuffix('Cargo.toml')
    return Crate(package['name'], folder, names(False), names(True))


def git(*arguments: str, check: bool = True) -> list[str]:
    command = ['git', '-c', 'core.quotePath=false', *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=check).stdout.splitlines()
