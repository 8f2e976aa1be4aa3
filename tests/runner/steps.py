"""The kinds of step that a part consists of. The steps run in order, and the first failure ends the part.

No shell reads a command. It is split into words, and then `$NAME` and `${NAME:-default}` are replaced in each word, so
a value may contain spaces. A name is a variable of the environment or one of these:

    $target        cargo's target directory
    $checkout      the absolute path of the repository
    $optimized     the absolute path of the optimized kontiki
    $test_program  within `WithTestProgram`, the program that it has built
"""

import os
import re
import shlex
import shutil
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from job import Job

VARIABLE = re.compile(r'\$(?P<name>\w+)|\$\{(?P<optional>\w+):-(?P<default>[^}]*)\}')
# The line in which `cargo test --no-run` names a program.
EXECUTABLE = re.compile(r'Executable .*\((?P<path>.*)\)')


class StepError(Exception):
    def __init__(self, code: int) -> None:
        super().__init__(f'exit code {code}')
        self.code = code


@dataclass(frozen=True)
class Context:
    """What a step gets from the steps that enclose it."""

    job: Job
    target: str
    environment: Mapping[str, str]
    folder: str = '.'
    test_program: str = ''

    def expand(self, text: str) -> str:
        values = {
            **self.environment,
            'target': self.target,
            'checkout': os.getcwd(),
            # `./x up` leaves a link at this path until a build replaces it, so it is resolved for each step.
            'optimized': os.path.realpath(f'{self.target}/release/kontiki'),
            'test_program': self.test_program,
        }

        def value_of(variable: re.Match[str]) -> str:
            if variable['name']:
                return values[variable['name']]
            return values.get(variable['optional']) or variable['default']

        return VARIABLE.sub(value_of, text)


class Step(Protocol):
    def run(self, context: Context) -> None:
        """Raises `StepError` if the step fails."""


def run_steps(steps: Sequence[Step], context: Context) -> None:
    for step in steps:
        step.run(context)


@dataclass(frozen=True)
class Command:
    line: str
    passing_codes: tuple[int, ...] = (0,)

    def run(self, context: Context) -> None:
        words = [context.expand(word) for word in shlex.split(self.line)]

        code = context.job.run(words, context.environment, context.folder, context.job.output)
        if code not in self.passing_codes:
            raise StepError(code)


class WithVariables:
    """Runs steps with further variables in their environment. The value `None` removes a variable."""

    def __init__(self, *steps: Step, **variables: str | None) -> None:
        self.steps = steps
        self.variables = variables

    def run(self, context: Context) -> None:
        environment = dict(context.environment)
        for name, value in self.variables.items():
            if value is None:
                environment.pop(name, None)
            else:
                environment[name] = context.expand(value)

        run_steps(self.steps, replace(context, environment=environment))


class WithDefault:
    """Runs steps with a value for a variable that is unset or empty."""

    def __init__(self, name: str, default: str, *steps: Step) -> None:
        self.name = name
        self.default = default
        self.steps = steps

    def run(self, context: Context) -> None:
        value = context.environment.get(self.name) or context.expand(self.default)
        run_steps(self.steps, replace(context, environment={**context.environment, self.name: value}))


@dataclass(frozen=True)
class Condition:
    is_met: Callable[[Context], bool]
    # The report of the skip. CI compares it with .ci/expected-skips.
    otherwise: str


class Needs:
    """Runs steps if a condition is met. Otherwise it reports a skip, and the part continues after them."""

    def __init__(self, condition: Condition, *steps: Step) -> None:
        self.condition = condition
        self.steps = steps

    def run(self, context: Context) -> None:
        if self.condition.is_met(context):
            run_steps(self.steps, context)
            return

        line = f'SKIPPED: {self.condition.otherwise}'
        context.job.say(line)
        with open(context.environment.get('KONTIKI_SKIPS') or os.devnull, 'a') as skips:
            print(line, file=skips)


class WithTestProgram:
    """Builds a test for steps that start its program where cargo cannot, such as in a virtual machine."""

    def __init__(self, test: str, *steps: Step) -> None:
        self.test = test
        self.steps = steps

    def run(self, context: Context) -> None:
        build = ['cargo', 'test', '--workspace', '--test', self.test, '--no-run']
        with tempfile.TemporaryFile() as output:
            context.job.run(build, context.environment, context.folder, output)
            output.seek(0)
            executable = EXECUTABLE.search(output.read().decode(errors='replace'))

        if not executable:
            context.job.say(f'error: cannot build the test {self.test}\n  fix   {" ".join(build)}')
            raise StepError(1)

        run_steps(self.steps, replace(context, test_program=executable['path']))


class InTemporaryFolder:
    """Runs steps outside the checkout. After a failure the folder stays, so that it can be examined."""

    def __init__(self, *steps: Step) -> None:
        self.steps = steps

    def run(self, context: Context) -> None:
        folder = tempfile.mkdtemp()
        environment = {**context.environment, 'PWD': folder}

        run_steps(self.steps, replace(context, environment=environment, folder=folder))
        shutil.rmtree(folder)


@dataclass(frozen=True)
class Timed:
    """Says when a step begins and how long it took."""

    title: str
    step: Step

    def run(self, context: Context) -> None:
        context.job.say(f'== {self.title}')
        began = time.monotonic()

        try:
            self.step.run(context)
        except StepError:
            context.job.say(f'== {self.title} FAILED after {time.monotonic() - began:.0f} s')
            raise

        context.job.say(f'== {self.title}: {time.monotonic() - began:.0f} s')
