"""Turns the words after `./x test` into what has to run."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from model import Choice, Part, Stage, Tier, any_of
from stages import BY_NAME, STAGES

PARTS = {part.name: (stage, part) for stage in STAGES for part in stage.parts()}


class UsageError(Exception):
    pass


@dataclass
class Plan:
    short: list[Choice] = field(default_factory=list)
    # These run afterwards, one at a time.
    parts: list[tuple[Stage, Part]] = field(default_factory=list)
    # Whether to leave out what has passed for the present files.
    is_continued: bool = False

    def stages(self) -> list[Stage]:
        return [choice.stage for choice in self.short] + [stage for stage, _ in self.parts]


def plan_of(words: Sequence[str]) -> Plan:
    tests = [word for word in words if is_test(word)]
    names = resolved([word for word in words if word != 'full' and not is_test(word)])
    is_full = 'full' in words
    if is_full and tests:
        raise UsageError(f'`full` runs whole stages, and {tests[0]} names a test')
    if not names:
        names = [stage.name for stage in STAGES if is_full or tests or stage.tier is Tier.FIRST]
    plan = Plan(is_continued=is_full)
    for name in dict.fromkeys(names):
        if name in BY_NAME:
            plan.short.append(Choice(BY_NAME[name]))
            plan.parts += [PARTS[part.name] for part in BY_NAME[name].long if is_full]
        else:
            plan.parts.append(PARTS[name])
    if tests:
        named = any_of(f'test({test})' for test in tests)
        plan.short = [Choice(one.stage, f'{one.only or "all()"} & {named}', False) for one in plan.short]
    return plan


def is_test(word: str) -> bool:
    """No name of a stage has these characters."""
    return ('::' in word or '_' in word) and word.replace(':', '').replace('_', '').isalnum()


def resolved(words: Sequence[str]) -> list[str]:
    names = []
    for word in words:
        if word == 'system':
            names += [stage.name for stage in STAGES if stage.tier is Tier.SYSTEM]
        elif word in BY_NAME or word in PARTS:
            names.append(word)
        else:
            raise UsageError(f'unknown stage: {word}')
    return names
