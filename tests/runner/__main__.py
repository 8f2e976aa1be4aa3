"""usage: ./x test                 the first tier: no root, virtual machine, browser, Go or npm
       ./x test system          the second tier: nodes, virtual machines, other languages, the browser, short chaos
       ./x test full [STAGE…]   the short and the long form; continues an interrupted run
       ./x test changed         what the files that differ from main can affect
       ./x test STAGE… [TEST…]  the short form of these stages, or their tests with TEST in the name, such as joining::
       ./x test --list [STAGE]  the stages, or the parts of one
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import changed
import execute
import machine
from execute import TARGET
from model import Stage, Tier
from progress import Progress, id_of_files
from report import Result, say, summary
from stages import BY_NAME, STAGES
from words import Plan, UsageError, plan_of

TIERS = {
    Tier.FIRST: './x test: needs Rust, a C compiler and Python',
    Tier.SYSTEM: './x test system: needs root, and installs the other programs',
}


def main(words: Sequence[str]) -> int:
    match words:
        case ['--help' | '-h']:
            print(__doc__, end='')
        case ['--list']:
            print(stage_table())
        case ['--list', name] if name in BY_NAME:
            print(part_table(BY_NAME[name]))
        case ['changed']:
            return run_changed()
        case _:
            return run(plan_of(words))
    return 0


def stage_table() -> str:
    lines = []
    for tier, title in TIERS.items():
        lines += [title, f'  {"STAGE":<11}{"SHORT":>7}{"LONG":>8}  {"ALSO NEEDS":<21}SHOWS']
        for stage in (stage for stage in STAGES if stage.tier is tier):
            lines.append(f'  {stage.name:<11}{stage.times[0]:>7}{stage.times[1]:>8}  {stage.needs:<21}{stage.shows}')
        lines.append('')
    lines.append('The times are rough, for one stage on two cores and without the build.')
    lines.append('`./x test full STAGE` adds the long form, and `./x test --list STAGE` shows what that has and needs.')
    return '\n'.join(lines)


def part_table(stage: Stage) -> str:
    lines = [f'./x test {stage.name}: {stage.shows}', f'./x test full {stage.name} adds these; ./x test PART runs one:']
    return '\n'.join(lines + [f'  {part.name:<18}{part.shows}' for part in stage.long])


def run_changed() -> int:
    base, files = changed.changed_files()
    say(f'{len(files)} files differ from {base[:8]}')
    if not files:
        return 0
    chosen, left_out = changed.choose(changed.with_readers(files), changed.workspace())
    if not machine.is_root():
        left_out |= {one.stage.name: 'affected, but needs root' for one in chosen if one.stage.tier is Tier.SYSTEM}
        chosen = [one for one in chosen if one.stage.tier is Tier.FIRST]
    say(f'running: {" ".join(one.stage.name for one in chosen)}')
    code = run(Plan(chosen))
    for why in dict.fromkeys(left_out.values()):
        say(f'left out: {" ".join(name for name in left_out if left_out[name] == why)} ({why})')
    say('left out: all long forms (./x test full STAGE runs one)')
    return code


def run(plan: Plan) -> int:
    clock = Clock()
    logs = TARGET / 'test-full' / id_of_files() if plan.is_continued else TARGET / 'test-logs'
    logs.mkdir(parents=True, exist_ok=True)
    if 'KONTIKI_SKIPS' not in os.environ:
        os.environ['KONTIKI_SKIPS'] = str(logs.resolve() / 'skipped')
        (logs / 'skipped').write_text('')
    progress = Progress(logs) if plan.is_continued else None
    if progress:
        plan = without_passed(plan, progress)
    for line in machine.lacks(plan.stages(), str(TARGET)):
        say(f'warning: {line}')
    # A long form may use the programs of any stage.
    is_long = any(part in stage.long for stage, part in plan.parts)
    clock.phase('install', lambda: machine.install(STAGES if is_long else plan.stages()))
    clock.phase('build', lambda: execute.build(execute.targets_of(plan.short)))

    results: list[Result] = []
    try:
        results += recorded(progress, lambda: execute.run_short(plan.short, logs))
        for _, part in plan.parts:
            results += recorded(progress, lambda part=part: [execute.run_part(part, logs)])
    finally:
        for line in dict.fromkeys(skipped()):
            say(line)
        say(summary(results))
        say(f'== in all: {clock}')
    if not results and not progress:
        raise UsageError('no test of a short form has that name')
    return int(any(result.message is not None for result in results))


def without_passed(plan: Plan, progress: Progress) -> Plan:
    names = [choice.stage.name for choice in plan.short] + [part.name for _, part in plan.parts]
    if passed := [name for name in names if progress.has_passed(name)]:
        say(f'have passed for these files: {" ".join(passed)}; to repeat them, remove {progress.folder}')
    short = [choice for choice in plan.short if choice.stage.name not in passed]
    return Plan(short, [row for row in plan.parts if row[1].name not in passed])


def recorded(progress: Progress | None, action: Callable[[], list[Result]]) -> list[Result]:
    before = len(skipped())
    results = action()
    failed = {result.row for result in results if result.message is not None}
    for row in {result.row for result in results} - failed:
        if progress:
            progress.record(row, has_skipped=len(skipped()) > before)
    return results


def skipped() -> list[str]:
    file = Path(os.environ['KONTIKI_SKIPS'])
    return file.read_text().splitlines() if file.is_file() else []


class Clock:
    def __init__(self) -> None:
        self.began = time.monotonic()
        self.busy = machine.busy_seconds()

    def __str__(self) -> str:
        return f'{time.monotonic() - self.began:.0f} s, {machine.busy_seconds() - self.busy:.0f} CPU-s of this machine'

    @staticmethod
    def phase(name: str, action: Callable[[], None]) -> None:
        clock = Clock()
        action()
        say(f'== {name}: {clock}')


if __name__ == '__main__':
    try:
        sys.exit(main(sys.argv[1:]))
    except UsageError as error:
        say(f'error: {error}\n  fix   ./x test --list')
        sys.exit(2)
    except subprocess.CalledProcessError as error:
        say(f'error: `{" ".join(map(str, error.cmd[:3]))}` has failed with exit code {error.returncode}')
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
