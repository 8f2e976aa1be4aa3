"""What steps can need. A condition is checked when its turn comes, because earlier steps install programs."""

import os
import platform
import shutil

from steps import Condition, Context


def variable(name: str) -> Condition:
    return Condition(lambda context: bool(context.environment.get(name)), f'{name} is not set')


def root(otherwise: str) -> Condition:
    return Condition(lambda _: os.geteuid() == 0, otherwise)


def x86_64(otherwise: str) -> Condition:
    return Condition(lambda _: platform.machine() == 'x86_64', otherwise)


def debian_for(subject: str) -> Condition:
    """The root directory of the virtual machine, which only root can install."""
    return Condition(lambda context: is_cached(context, 'vm/root'), f'{subject} in a virtual machine, which needs root')


def has_emulator(context: Context) -> bool:
    return has_program(context, 'qemu-system-x86_64') and is_cached(context, 'vm/kernel')


def has_systemd(context: Context) -> bool:
    return all(has_program(context, name) for name in ('/lib/systemd/systemd', 'dbus-daemon', 'containerd'))


def has_program(context: Context, name: str) -> bool:
    return shutil.which(name, path=context.environment['PATH']) is not None


def is_cached(context: Context, folder: str) -> bool:
    return os.path.isdir(os.path.join(context.environment['KONTIKI_CACHE'], folder))


EMULATOR = Condition(
    has_emulator,
    'the tests in a virtual machine, because qemu-system-x86_64 or its kernel is missing '
    '(as root, .ci/deps vm installs both)',
)
SYSTEMD = Condition(has_systemd, 'pods under systemd, because systemd, dbus-daemon or containerd is missing')
