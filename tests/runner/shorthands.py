"""The steps that several parts of stages.py share. An argument in capitals is a variable of the environment."""

from conditions import SYSTEMD, debian_for, root, variable
from steps import Command, Needs, Step, Timed, WithDefault, WithTestProgram, WithVariables

# The commit of version 0.5.0.
PREVIOUS_RELEASE = '300381d3f7dc6691dbf3865c955062b8e397289e'


def run(line: str, **variables: str | None) -> Step:
    return WithVariables(Command(line), **variables)


def install(need: str, **variables: str) -> Step:
    return run(f'sh .ci/deps {need}', **variables)


def cargo_test(arguments: str, **variables: str) -> Step:
    """Selects the whole workspace, because any other selection changes the features of hundreds of crates."""
    return run(f'cargo test --workspace {arguments}', **variables)


def server_tests(filters: str, **variables: str) -> Step:
    return cargo_test(f'--test server -- {filters}', **variables)


def node_tests(filters: str, **variables: str) -> Step:
    return cargo_test(f'--test nodes -- {filters}', **variables)


def upstream_tests(filters: str) -> Step:
    return cargo_test(f'--test upstream -- {filters}')


def with_previous_release(*steps: Step) -> Step:
    """Sets OLD, unless it is set, to a program that is built once from the commit of the previous release."""
    built = f'$KONTIKI_CACHE/releases/{PREVIOUS_RELEASE}/kontiki'
    build = run(f'sh tests/scripts/previous-release {PREVIOUS_RELEASE}')
    return WithVariables(build, WithDefault('OLD', built, *steps))


def manual_page(page: str, **variables: str) -> Step:
    """Runs the commands of a page of the manual."""
    return node_tests('docs::commands_of', PAGE=page, **variables)


def vm_run(story: str, profile: str, **variables: str) -> Step:
    """Plays a story of tests/vm with the kontiki of a profile of cargo."""
    return run(f'sh tests/vm/run {story} $target/{profile}/kontiki', **variables)


def vm_story(story: str, **variables: str) -> Step:
    """First installs the release of Debian that the variables select."""
    return Needs(
        debian_for(f'the story {story}'),
        install('machine', **variables),
        vm_run(story, profile='debug', **variables),
    )


def vm_add_on(story: str) -> Step:
    """An add-on that changes the kernel or enters process 1 must not run on this machine."""
    return Needs(
        debian_for(story),
        BUILD_OPTIMIZED,
        install('base'),
        vm_run(story, profile='release'),
    )


def vm_add_on_scenario(name: str) -> Step:
    """Plays a script of tests/nodes/scenarios/addons in IPVS mode. It needs the test program `nodes`."""
    return vm_story('scenarios', KONTIKI_VM_DEBIAN='13', KONTIKI_TEST_ADD_ON=name, NODES='$test_program')


def chaos(arguments: str, passing_codes: tuple[int, ...] = (0,)) -> Step:
    return Needs(
        root('faults on a real cluster need root'),
        Command(f'$target/release/chaos run {arguments}', passing_codes),
    )


def e2e_suite(arguments: str) -> Step:
    """Upstream's tests wait for limited times, and five hosts share the machine, so they get the optimized build."""
    return Needs(
        variable('UPSTREAM'),
        run(f'$target/debug/conformance {arguments}', KONTIKI='$target/release/kontiki'),
    )


def on_containerd_2(*steps: Step) -> Step:
    return WithVariables(*steps, PATH='$CONTAINERD:$PATH')


BUILD_OPTIMIZED = Timed('build', run('cargo build -q --release -p kontiki -p chaos', RUSTC_WORKSPACE_WRAPPER=None))

PODS_UNDER_SYSTEMD = Needs(
    SYSTEMD,
    WithTestProgram(
        'rig',
        run('sh tests/vm/run-program --systemd $test_program --nocapture systemd', KONTIKI_TEST_SYSTEMD='1'),
    ),
)
