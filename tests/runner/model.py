"""Stages, and the rule that assigns each test of the workspace to exactly one of them."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

from steps import Step


class Tier(Enum):
    """The value is the profile of .config/nextest.toml."""

    FIRST = 'default'
    SYSTEM = 'system'


@dataclass(frozen=True)
class Pattern:
    """The tests of one program whose names begin with a prefix.

    `program` is an id of cargo-nextest: a crate for its unit tests, or `CRATE::TARGET`. `*` is every program.
    """

    program: str
    prefix: str = ''

    def covers(self, other: Pattern) -> bool:
        return self.program in ('*', other.program) and other.prefix.startswith(self.prefix)

    def filterset(self) -> str:
        program = 'all()' if self.program == '*' else f'binary_id(={self.program})'
        return f'({program} & test(/^{re.escape(self.prefix)}/))' if self.prefix else program


def patterns(*rows: str) -> tuple[Pattern, ...]:
    """Each row is a program, followed by prefixes unless all its tests are meant."""
    return tuple(Pattern(row.split()[0], prefix) for row in rows for prefix in row.split()[1:] or [''])


@dataclass(frozen=True)
class Part:
    """What a stage runs besides its selection of tests. `./x test NAME` runs one part."""

    name: str
    shows: str
    steps: Sequence[Step]
    # The tests that this part runs in its own way. The selections of the stages leave them out.
    takes: tuple[Pattern, ...] = ()


@dataclass(frozen=True)
class Stage:
    name: str
    tier: Tier
    shows: str
    # What `--list` prints: the needs beyond those of the tier, and the time of the short and the long form.
    needs: str
    times: tuple[str, str]
    # The arguments of .ci/deps.
    installs: str = ''
    # The short form is these tests, and commands that only compute. Those run beside the tests.
    tests: tuple[Pattern, ...] = ()
    commands: tuple[Part, ...] = ()
    # The long form adds these, one at a time.
    long: tuple[Part, ...] = ()
    # A change below one of these paths selects the stage for `./x test changed`, as a change of its tests does.
    files: tuple[str, ...] = ()

    def parts(self) -> tuple[Part, ...]:
        return self.commands + self.long


class Owners:
    """A test belongs to the stage or part with the narrowest pattern for it. One has `*`, so none is left out."""

    def __init__(self, stages: Sequence[Stage]) -> None:
        self.rows = [(pattern, stage.name) for stage in stages for pattern in stage.tests]
        self.rows += [(pattern, part.name) for stage in stages for part in stage.parts() for pattern in part.takes]

    def of(self, test: Pattern) -> str:
        covering = [row for row in self.rows if row[0].covers(test)]
        return max(covering, key=lambda row: (row[0].program != '*', len(row[0].prefix)))[1]

    def within(self, tests: Pattern) -> set[str]:
        """The owners of all tests that match a pattern."""
        return {self.of(tests)} | {owner for pattern, owner in self.rows if tests.covers(pattern)}

    def filterset(self, name: str) -> str:
        """The expression with which cargo-nextest selects the tests of a stage."""
        terms = []
        for pattern in (pattern for pattern, owner in self.rows if owner == name):
            narrower = [other for other, owner in self.rows if owner != name and pattern.covers(other)]
            terms.append(f'({pattern.filterset()} - {any_of(other.filterset() for other in narrower)})')
        return any_of(terms)


def any_of(filtersets: Iterable[str]) -> str:
    return f'({" | ".join(filtersets) or "none()"})'


@dataclass(frozen=True)
class Choice:
    """The short form of a stage, or some of it."""

    stage: Stage
    # A filterset that the tests must also match.
    only: str | None = None
    has_commands: bool = True

    def commands(self) -> tuple[Part, ...]:
        return self.stage.commands if self.has_commands else ()
