"""Builds and runs what was chosen. A failure stops nothing else."""

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from heartbeat import heartbeat, run_counting
from job import Job
from model import Choice, Part, Pattern, Stage, Tier, any_of
from report import Result, read_junit, say
from stages import OWNERS
from steps import Context, StepError, run_steps

TARGET = Path(os.environ.get('CARGO_TARGET_DIR', 'target'))
CORES = len(os.sched_getaffinity(0))
# Many tests wait for more time than they compute. The upper bounds are for memory: a test with nodes takes up to 1 GiB.
TESTS_AT_ONCE = {Tier.FIRST: min(3 * CORES, 24), Tier.SYSTEM: min(2 * CORES + 1, 10)}
# The tests with nodes have timeouts of the product, so virtual machines get only the CPU time that they leave.
NICENESS = {Tier.FIRST: 0, Tier.SYSTEM: 19}
# The exit code of cargo-nextest for a run with failed tests.
TESTS_FAILED = 100
EVERY_TEST = ('--lib', '--bins', '--test', '*')
# With huge pages in its allocator, rustc takes about a tenth less time.
COMPILER_MEMORY = {'MALLOC_CONF': 'thp:always,metadata_thp:always'}


def build(targets: Sequence[str]) -> None:
    """Always selects the whole workspace and a test: any other selection changes the features of hundreds of crates."""
    # In one command, the test programs fill the cores that the last crates of kontiki leave idle.
    tests = ['--tests'] if targets == EVERY_TEST else ['--test', 'tidy']

    with contextlib.nullcontext() if sys.stderr.isatty() else heartbeat(lambda: 'building'):
        compile_with_cargo('build', '--profile=test', '--workspace', '--bins', '--examples', *tests)
        if targets:
            compile_with_cargo('nextest', 'run', '--workspace', '--no-run', *targets)


def compile_with_cargo(*arguments: str) -> None:
    subprocess.run(['cargo', *arguments], env=COMPILER_MEMORY | os.environ, check=True)


def targets_of(choices: Sequence[Choice]) -> Sequence[str]:
    """The test programs to build, so that an edit does not link all the others."""
    programs = sorted({pattern.program for choice in choices for pattern in choice.stage.tests})
    if any('::' not in program or '/' in program for program in programs):
        return EVERY_TEST
    return [word for program in programs for word in ('--test', program.split('::')[1])]


def run_short(choices: Sequence[Choice], logs: Path) -> list[Result]:
    commands = Commands(logs)
    # All begin at once. A virtual machine that waited for its turn would end alone, on one core.
    with ThreadPoolExecutor(6) as pool:
        waiting = [(one.stage, part) for one in choices for part in one.commands()]
        running = [pool.submit(commands.run_in_background, *row) for row in waiting]
        try:
            tests = [result for tier in Tier for result in run_tests(tier, choices)]
            with heartbeat(lambda: f'waiting for {commands.names()}; the logs are in {logs}'):
                return tests + [future.result() for future in running]
        finally:
            commands.stop()


def run_tests(tier: Tier, choices: Sequence[Choice]) -> list[Result]:
    own = [choice for choice in choices if choice.stage.tier is tier and choice.stage.tests]
    if not own:
        return []
    filterset = any_of(f'({OWNERS.filterset(one.stage.name)} & {one.only or "all()"})' for one in own)
    # cargo-nextest writes its report into the workspace, wherever the target directory is.
    junit = Path('target/nextest', tier.value, 'junit.xml')
    junit.unlink(missing_ok=True)
    threads = os.environ.get('NEXTEST_TEST_THREADS', str(TESTS_AT_ONCE[tier]))
    command = ['cargo', 'nextest', 'run', '--workspace', '--cargo-quiet', '--profile', tier.value, '--no-tests=pass']
    command += ['--test-threads', threads, '--filterset', filterset, *targets_of(own)]
    code = run_counting(command) if tier is Tier.FIRST else subprocess.run(command).returncode
    tests = read_junit(junit.read_text()) if junit.exists() else []
    results = [result for _, result in tests]
    if code and (code != TESTS_FAILED or all(result.message is None for result in results)):
        raise subprocess.CalledProcessError(code, command)
    return results + unused_patterns(own, [test for test, _ in tests])


def unused_patterns(choices: Sequence[Choice], tests: Sequence[Pattern]) -> list[Result]:
    """A test that was renamed moves to another stage, perhaps of the wrong tier, unless its pattern is renamed too."""
    results = []
    for stage in (choice.stage for choice in choices if not choice.only):
        unused = [pattern for pattern in stage.tests if not any(pattern.covers(test) for test in tests)]
        if unused:
            results.append(Result(stage.name, 'tests/runner/stages.py', 0, stage.name, f'no test matches {unused}'))
    return results


class Commands:
    """Runs parts beside the tests."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.lock = threading.Lock()
        self.running: dict[str, Job] = {}
        self.is_stopped = False

    def run_in_background(self, stage: Stage, part: Part) -> Result:
        began = time.monotonic()
        log = self.logs / f'{part.name}.log'

        with log.open('wb') as file:
            job = Job(file, NICENESS[stage.tier])
            with self.lock:
                if self.is_stopped:
                    return Result(stage.name, part.name, 0, part.name, 'not run')
                self.running[part.name] = job

            code = exit_code_of(part, job)
            with self.lock:
                del self.running[part.name]

        return result_of(stage.name, part, code, log, began)

    def names(self) -> str:
        with self.lock:
            return ', '.join(self.running)

    def stop(self) -> None:
        with self.lock:
            self.is_stopped = True
            for job in self.running.values():
                job.stop()


def run_part(part: Part, logs: Path) -> Result:
    """Runs a part alone, and shows its output."""
    say(f'== {part.name}: {part.shows}')
    began = time.monotonic()
    log = logs / f'{part.name}.log'

    with subprocess.Popen(['tee', log], stdin=subprocess.PIPE, stdout=sys.stderr) as tee:
        assert tee.stdin, 'opened as a pipe'
        code = exit_code_of(part, Job(tee.stdin))

    if tee.returncode:
        raise subprocess.CalledProcessError(tee.returncode, tee.args)

    return result_of(part.name, part, code, log, began)


def exit_code_of(part: Part, job: Job) -> int:
    try:
        run_steps(part.steps, Context(job, str(TARGET), os.environ))
    except StepError as error:
        return error.code

    return 0


def result_of(row: str, part: Part, code: int, log: Path, began: float) -> Result:
    seconds = time.monotonic() - began
    say(f'== {part.name}: {"FAILED" if code else "passed"} after {seconds:.0f} s')
    message = f'{log.read_text(errors="replace").rstrip()}\nexit code {code}; the log is {log}' if code else None
    return Result(row, part.name, seconds, part.name, message)
