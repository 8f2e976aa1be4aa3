"""The stages of `./x test`, and what each of their parts runs.

A new test needs an entry only if it does not belong with the others of its program. model.py describes the fields,
steps.py the kinds of step and the `$names` in commands, and shorthands.py the steps that several parts share.
"""

from conditions import EMULATOR, debian_for, root, variable, x86_64
from model import Owners, Part, Stage, Tier, patterns
from shorthands import (
    BUILD_OPTIMIZED,
    PODS_UNDER_SYSTEMD,
    cargo_test,
    chaos,
    e2e_suite,
    install,
    manual_page,
    node_tests,
    on_containerd_2,
    run,
    server_tests,
    upstream_tests,
    vm_add_on,
    vm_add_on_scenario,
    vm_run,
    vm_story,
    with_previous_release,
)
from steps import InTemporaryFolder, Needs, WithTestProgram

LINT = Stage(
    'lint',
    tier=Tier.FIRST,
    shows='formatting, lints, dependency and repository rules',
    needs='',
    times=('2 min', '1 min'),
    installs='lint',
    tests=patterns('tests::tidy', 'tests::nodes docs::page'),
    commands=(
        Part(
            'linters',
            shows='rustfmt, clippy, cargo-deny, and the linters of Python and shell',
            steps=[run('sh tests/lint --rust-and-scripts')],
        ),
    ),
    long=(
        Part(
            'tables',
            shows='the tables of proto/k8s against the source tree in KUBERNETES_SOURCE',
            steps=[
                Needs(
                    variable('KUBERNETES_SOURCE'),
                    run('python3 proto/k8s/generate/run --check --source $KUBERNETES_SOURCE'),
                )
            ],
        ),
    ),
)

UNIT = Stage(
    'unit',
    tier=Tier.FIRST,
    shows='the tests of each crate, and the fuzzing corpus',
    needs='',
    times=('4 min', 'hours'),
    tests=patterns('*'),
    long=(
        Part(
            'short-paths',
            shows='many more seeds that compare the short paths of a write with the plain ones',
            steps=[cargo_test('--test lazy --test one_pass --test ownership --test shortcuts', KONTIKI_FULL='1')],
        ),
        Part(
            'volume-seeds',
            shows='100 random trees through backups and moves, and 3,000 seeds of their model',
            steps=[cargo_test('--lib -- operations::model tests::backups tests::transfers', KONTIKI_FULL='1')],
        ),
        Part(
            'ingress-seeds',
            shows='2,000 seeds each of generated Ingresses and routes, whose checks no request may avoid',
            steps=[cargo_test('--lib -- proxy::tests::generated::', KONTIKI_FULL='1')],
        ),
        Part(
            'long-archive',
            shows='the requests of a restore from an archive of six hours',
            steps=[cargo_test('--lib -- --nocapture reader::tests::', KONTIKI_FULL='1')],
        ),
        Part(
            'mutations',
            shows='100,000 mutations of each fuzzing input',
            steps=[cargo_test('--test corpus changed', KONTIKI_FUZZ_MUTATIONS='100000')],
        ),
        Part(
            'growth',
            shows='ten minutes of each generator of inputs that grow',
            steps=[cargo_test('--test growth', KONTIKI_FUZZ_SECONDS='600', KONTIKI_FUZZ_FILL='1500000')],
        ),
        Part(
            'instructions',
            shows='no request of the benchmark takes 5 % more instructions than recorded',
            steps=[
                BUILD_OPTIMIZED,
                Needs(
                    x86_64('the counts of instructions, which are recorded for x86-64'),
                    install('count'),
                    run('$target/debug/benches instructions --check --kontiki $target/release/kontiki'),
                ),
            ],
        ),
    ),
)

SIMULATOR = Stage(
    'simulator',
    tier=Tier.FIRST,
    shows='the store and the control plane under simulated faults',
    needs='',
    times=('2 min', 'hours'),
    tests=patterns('chaos::plane'),
    commands=(
        Part(
            'store-seeds',
            shows='500 seeds of the store, or those in KONTIKI_SEEDS',
            takes=patterns('chaos::simulator'),
            steps=[run('nice cargo test -q --workspace --test simulator')],
        ),
    ),
    long=(
        Part(
            'more-seeds',
            shows='49,500 further seeds of the store',
            steps=[run('$target/debug/chaos sim --seeds 501..50000')],
        ),
        Part(
            'control-plane',
            shows='2,000 seeds of the control plane',
            steps=[
                BUILD_OPTIMIZED,
                run('$target/release/chaos plane --seeds 1..2000'),
            ],
        ),
    ),
)

RECORDED = Stage(
    'recorded',
    tier=Tier.FIRST,
    shows="upstream's recorded answers and settled states",
    needs='',
    times=('1 min', 'hours'),
    tests=patterns('tests::upstream replayed::'),
    long=(
        Part(
            'settled-states',
            shows="all states in which upstream's controllers and scheduler settle",
            steps=[run('python3 tests/upstream/settle/run')],
        ),
        Part(
            'random-scenarios',
            shows='the seeds in KONTIKI_RANDOM_SEEDS (1..500) beside the programs in UPSTREAM',
            steps=[
                BUILD_OPTIMIZED,
                Needs(
                    variable('UPSTREAM'),
                    run(
                        'python3 tests/upstream/random/run ${KONTIKI_RANDOM_SEEDS:-1..500}',
                        KONTIKI='$target/release/kontiki',
                    ),
                ),
            ],
        ),
        Part(
            'fields',
            shows='every field of every kind, beside the programs in UPSTREAM',
            steps=[
                Needs(variable('UPSTREAM'), run('$target/debug/fields')),
                Needs(variable('UPSTREAM'), run('$target/debug/fields --gated')),
            ],
        ),
    ),
    files=('tests/upstream/recorded/', 'tests/upstream/settle/', 'tests/upstream/random/', 'proto/k8s/generate/'),
)

KUBECTL = Stage(
    'kubectl',
    tier=Tier.FIRST,
    shows='kubectl, helm and the commands of kontiki; with root, a node',
    needs='',
    times=('2 min', '10 min'),
    tests=patterns(
        'tests::nodes stories::stories_without stories::stories_on_upstream stories::the_',
        'tests::server command_line:: dev:: imports:: clients::helm clients::kube_rs',
    ),
    long=(
        Part(
            'fabric8',
            shows='the Java client of fabric8',
            takes=patterns('tests::server clients::fabric8'),
            steps=[install('java'), server_tests('clients::fabric8')],
        ),
        Part(
            'import',
            shows='the import of 100,000 objects',
            steps=[
                BUILD_OPTIMIZED,
                server_tests('many_objects', KONTIKI='$optimized', KONTIKI_IMPORT='full'),
            ],
        ),
    ),
    files=('examples/web/', 'examples/images/'),
)

SERVERS = Stage(
    'servers',
    tier=Tier.FIRST,
    shows='clusters of servers: crashes, joining, backups, restores',
    needs='user namespaces, ip',
    times=('3 min', '1 h'),
    tests=patterns('tests::server', 'tests::nodes kill9::nothing_ starting::lost:: starting::manifests::'),
    long=(
        Part(
            'histories',
            shows='2,000 random histories that are taken back, and the fixed ones with every command',
            steps=[
                BUILD_OPTIMIZED,
                run('python3 tests/server/returning/run', KONTIKI='$optimized', KONTIKI_FULL='1'),
                run('python3 tests/server/histories/run ${KONTIKI_SEEDS:-1..2000}', KONTIKI='$optimized'),
            ],
        ),
        Part(
            'revocations',
            shows='ten seeds of revocations between restarts, partitions, restores and rotations, and planted bugs',
            takes=patterns('tests::server revocations::the_judge_'),
            steps=[server_tests('revocations:: --nocapture', KONTIKI_SEEDS='${KONTIKI_SEEDS:-1..10}')],
        ),
        Part(
            'damaged-files',
            shows='each damage to each file of a data directory',
            steps=[node_tests('starting::lost::', KONTIKI_STARTING='full')],
        ),
    ),
)

NODES = Stage(
    'nodes',
    tier=Tier.SYSTEM,
    shows='pods, volumes, images, keys and the witness on local clusters',
    needs='containerd',
    times=('12 min', '2 h'),
    installs='plugins operate',
    tests=patterns(
        'tests::nodes',
        'tests::server notifications::alertmanager_',
        'nodeagent::rig',
        'nodeagent::fake volumes_are_set_up_and_removed',
        'nodeagent volumes::datasets::tests::',
        'volume-data tests::clones::',
        # These call restic, which the first tier does not install.
        'volume-data tests::backups::restic_ tests::repairs::a_verification_names_',
        'volume-data tests::repositories::restic_ tests::repositories::a_prune_frees_',
        'benches::bin/benches scale::the_work_',
    ),
    long=(
        Part(
            'streams',
            shows='slow readers of exec, attach, cp, port-forward and logs',
            steps=[node_tests('scenarios::streams_', KONTIKI_FULL='1')],
        ),
        Part(
            'interrupted',
            shows='`kontiki local` is killed before each program that it starts',
            steps=[node_tests('local::a_killed_', KONTIKI_FULL='1')],
        ),
        Part(
            'certificate-renewal',
            shows="a node renews a pod's certificate, which the API allows after five minutes",
            steps=[node_tests('scenarios::containers_get_devices', KONTIKI_FULL='1')],
        ),
        Part(
            'rotation',
            shows='the CA of three servers is rotated under load, and no request fails',
            takes=patterns('tests::nodes scenarios::busy_clients_'),
            steps=[BUILD_OPTIMIZED, node_tests('scenarios::busy_clients_ --nocapture', KONTIKI='$optimized')],
        ),
        Part(
            'troubles',
            shows='the status names the cause for each row of troubleshooting.md',
            takes=patterns('tests::nodes scenarios::troubles::every_server'),
            steps=[
                node_tests(
                    'scenarios::troubles::every_server scenarios::status_names_what --nocapture', KONTIKI_FULL='1'
                )
            ],
        ),
        Part(
            'diagnosis',
            shows='the advice for over 50 failures among noise, and no warning in an hour of ordinary work',
            takes=patterns('tests::nodes scenarios::noise_'),
            steps=[node_tests('scenarios::status_names_each scenarios::noise_ --nocapture', KONTIKI_FULL='1')],
        ),
        Part(
            'way-back',
            shows='30 seeds of an operator who changes, deletes and restores an application, also during mishaps',
            takes=patterns('tests::nodes scenarios::random_operators'),
            steps=[node_tests('scenarios::random_operators')],
        ),
        Part(
            'many-claims',
            shows='the reads of volumes for the deletion of 10 claims, and of 100',
            takes=patterns('tests::nodes scenarios::many_deleted_claims'),
            steps=[node_tests('scenarios::many_deleted_claims')],
        ),
        Part(
            'host-disks',
            shows='the scenarios of volumes on ext4, xfs and btrfs, nearly full, without loop devices',
            steps=[
                install('btrfs'),
                run('sh tests/nodes/scenarios/host-disks'),
            ],
        ),
        Part(
            'runtime',
            shows='containerd 2 from the folder CONTAINERD, and an installation on that in CONTAINERD_1_7',
            steps=[
                Needs(
                    variable('CONTAINERD'),
                    node_tests('docs::runtime::'),
                    node_tests('on_containerd_2'),
                    on_containerd_2(node_tests('scenarios::images_are'), PODS_UNDER_SYSTEMD),
                ),
                Needs(variable('CONTAINERD_1_7'), node_tests('docs::runtime::', CONTAINERD='$CONTAINERD_1_7')),
            ],
        ),
        Part(
            'soak',
            shows='90 minutes of churn, backups and moves, in which nothing may leak',
            steps=[
                BUILD_OPTIMIZED,
                Needs(
                    root('the soak test needs root'),
                    install('soak'),
                    run(
                        'python3 tests/nodes/soak/run $target/release/kontiki $KONTIKI_CACHE/images/busybox.tar '
                        '$target/soak'
                    ),
                ),
            ],
        ),
    ),
    files=(
        'nodeagent/',
        'ops/local/',
        'ops/volumes/',
        'ops/images/',
        'ops/distribution/',
        'lib/volume-data/',
        'examples/',
    ),
)

PACKETS = Stage(
    'packets',
    tier=Tier.SYSTEM,
    shows='packets through Services, policies, load balancers and Ingresses',
    needs='containerd, nginx',
    times=('4 min', '5 min'),
    installs='network',
    tests=patterns(
        'tests::nodes scenarios::network_ cluster_nodes::',
        'tests::server cluster_network::',
        'netproxy::packets',
        'netproxy::routes',
        'ingress proxy::tests::nginx::nginx_',
    ),
    long=(
        Part(
            'acme',
            shows='certificates from Pebble for three servers',
            takes=patterns('tests::nodes scenarios::acme_'),
            steps=[node_tests('scenarios::acme_')],
        ),
    ),
    files=('netproxy/',),
)

OUTAGES = Stage(
    'outages',
    tier=Tier.SYSTEM,
    shows='power cuts, full disks, lost hosts, overload, two years',
    needs='loop devices',
    times=('5 min', '30 min'),
    tests=patterns(
        'tests::nodes kill9:: ha:: overload:: two_years:: starting::',
        'tests::server powercut:: health::a_full_disk',
    ),
    long=(
        Part(
            'overload',
            shows='a minute of the worst writes, reads, streams and ingress requests',
            steps=[
                node_tests('overload:: --nocapture', KONTIKI_OVERLOAD='full', KONTIKI_OVERLOAD_ROLES='writers'),
                node_tests('overload:: --nocapture', KONTIKI_OVERLOAD='full'),
            ],
        ),
        Part(
            'ha',
            shows='each fault on each kind of host, and a restart of all hosts, under load',
            steps=[node_tests('ha:: --nocapture', KONTIKI_HA='full')],
        ),
    ),
    files=('raft-store/',),
)

MANUAL = Stage(
    'manual',
    tier=Tier.SYSTEM,
    shows='the commands of the manual, installations and packages',
    needs='PostgreSQL, Go',
    times=('7 min', '2 h'),
    installs='operate hosts package',
    tests=patterns('tests::nodes docs:: installed::', 'tests::server packages::'),
    long=(
        Part(
            'database',
            shows='PostgreSQL under load survives a mistake, a move, a lost host and a lost cluster',
            steps=[manual_page('docs/operate/restore.md#one-file')],
        ),
        Part(
            'dropped-table',
            shows='the page on which one server gets a table back',
            steps=[manual_page('docs/operate/databases.md#dropped-table')],
        ),
        Part(
            'rehearsal',
            shows='the page on which a chart with a database is upgraded on a copy of a cluster',
            steps=[manual_page('docs/operate/rehearsal.md')],
        ),
        Part(
            'no-registry',
            shows='images of Docker and Podman are pushed to a cluster without a registry',
            steps=[
                Needs(
                    root('Docker and Podman need root'),
                    install('engines'),
                    manual_page('tests/nodes/docs/stories/no-registry.md'),
                )
            ],
        ),
        Part(
            'bare-host',
            shows='install.sh and a signed archive alone lead to the example application',
            steps=[
                Needs(
                    root('an installation needs root'),
                    install('node'),
                    install('package'),
                    install('archive'),
                    run('tests/scripts/isolate root sh tests/server/packages/bare-host.sh $target/debug/kontiki'),
                )
            ],
        ),
        Part(
            'optimize',
            shows='the optimized build records a profile and uses it, or warns',
            steps=[Needs(root('the benchmarks need root'), install('profile'), run('tests/scripts/optimize.sh'))],
        ),
        Part(
            'container',
            shows='the node image in Docker: restarts, new addresses, and three servers with Compose',
            steps=[
                Needs(
                    root('Docker needs root'),
                    install('engines'),
                    install('container'),
                    run('sh tests/container/run $target/debug/kontiki'),
                )
            ],
        ),
        Part(
            'witness-page',
            shows='the page on two servers and a witness',
            steps=[manual_page('docs/operate/witness.md')],
        ),
        Part(
            'hosts',
            shows='all profiles of hosts, and an installation whose pod fails',
            steps=[
                node_tests('kind_of_host', KONTIKI_PROFILES='all'),
                manual_page('docs/start/install.md', KONTIKI_DOCS_FULL='1'),
            ],
        ),
        Part(
            'install',
            shows='`cargo install` from a clone, outside the checkout',
            steps=[
                InTemporaryFolder(
                    run(
                        'cargo install -q --locked --git file://$checkout --root . kontiki',
                        RUSTC_WORKSPACE_WRAPPER=None,
                    ),
                    run('bin/kontiki dev run -- $KONTIKI_CACHE/clients/kubectl-1.36 get namespace default'),
                )
            ],
        ),
        Part(
            'upgrade-plan',
            shows='system-upgrade-controller from the folder PROJECTS upgrades three servers and a worker node',
            steps=[Needs(variable('PROJECTS'), node_tests('docs::upgrade::a_plan_', KONTIKI_DOCS_FULL='1'))],
        ),
        Part(
            'upgrade',
            shows='upgrades with failures, with a witness, and under load from the previous release',
            takes=patterns('tests::server upgrade::'),
            steps=[
                # Only hosts that start with the present program are installed from packages.
                node_tests('docs::upgrade::one_command', KONTIKI_DOCS_FULL='1', OLD=''),
                with_previous_release(
                    node_tests('docs::upgrade:: --skip a_plan_ --test-threads=1', KONTIKI_DOCS_FULL='1'),
                    server_tests('upgrade::'),
                ),
            ],
        ),
    ),
    files=('README.md', 'docs/start/', 'docs/operate/', 'docs/reference/', 'packaging/', 'ops/host/', 'examples/'),
)

CLIENTS = Stage(
    'clients',
    tier=Tier.SYSTEM,
    shows='Go, Python, JavaScript, older kubectls, and the web page',
    needs='Go, npm, Chromium',
    times=('6 min', '1 h'),
    installs='clients page operate',
    tests=patterns(
        'tests::server clients::',
        'tests::nodes scenarios::the_page stories::stories_with_older',
        'schema::ownership upstream::',
        'schema::preview',
    ),
    commands=(
        Part(
            'other-linters',
            shows='go vet, eslint and tsc',
            steps=[run('sh tests/lint --go-and-page')],
        ),
    ),
    long=(
        Part(
            'older-kubectls',
            shows='every story with every older kubectl',
            steps=[node_tests('stories::stories_with_older stories::stories_on_a_node', KONTIKI_FULL='1')],
        ),
        Part(
            'next-clients',
            shows='kubectl and client-go of the next release, with the preview',
            takes=patterns('tests::nodes stories::next_', 'tests::server clients::next_'),
            steps=[
                install('next'),
                server_tests('clients::next_'),
                node_tests('stories::next_'),
            ],
        ),
        Part(
            'page',
            shows='the web page with 5,000 pods',
            steps=[
                BUILD_OPTIMIZED,
                node_tests('scenarios::the_page', KONTIKI='$optimized', KONTIKI_PAGE_PODS='5000'),
            ],
        ),
        Part(
            'projects',
            shows='published operators and manifests from the folder PROJECTS',
            takes=patterns('tests::upstream projects::'),
            steps=[
                Needs(
                    variable('PROJECTS'),
                    upstream_tests('projects::'),
                    node_tests('a_cloud_controller'),
                )
            ],
        ),
        Part(
            'add-ons',
            shows='Prometheus, Argo CD and Traefik in pods; with PROJECTS their charts, and further add-ons',
            takes=patterns('tests::nodes scenarios::addons::'),
            steps=[
                Needs(
                    root('add-ons in pods need root'),
                    install('addons'),
                    WithTestProgram(
                        'nodes',
                        run(
                            'tests/scripts/isolate root $test_program --test-threads 1 scenarios::addons::${ADD_ON:-}',
                            CARGO_MANIFEST_DIR='$checkout/tests',
                        ),
                    ),
                )
            ],
        ),
    ),
    files=('apiserver/ui/',),
)

NETWORK_ADD_ONS = ('istio', 'linkerd', 'knative', 'cloud-controller', 'gvisor', 'webassembly')

VM = Stage(
    'vm',
    tier=Tier.SYSTEM,
    shows="IPVS, systemd and the .deb on Debian's kernel",
    needs='QEMU',
    times=('6 min', 'hours'),
    installs='vm machine package',
    commands=(
        Part(
            'vm-hosts',
            shows='two hosts that are installed from the package',
            steps=[Needs(EMULATOR, vm_story('short'))],
        ),
        Part(
            'vm-kernel',
            shows='packets through IPVS, and pods under systemd with cgroup v2',
            steps=[
                Needs(
                    EMULATOR,
                    WithTestProgram(
                        'packets', run('sh tests/vm/run-program $test_program --nocapture --test-threads=1 ipvs')
                    ),
                    PODS_UNDER_SYSTEMD,
                )
            ],
        ),
    ),
    long=(
        Part(
            'long-vm',
            shows="the long story, and upstream's tests of sig-network from the folder UPSTREAM",
            steps=[
                BUILD_OPTIMIZED,
                vm_run('long', profile='release'),
                Needs(variable('UPSTREAM'), vm_run('conformance', profile='release')),
            ],
        ),
        Part(
            'vm-proxy',
            shows='two seeds of generated Services: IPVS mode equals nftables mode, and keeps the rules',
            steps=[Needs(EMULATOR, vm_story('proxy'))],
        ),
        Part(
            'proxy-seeds',
            shows='60 seeds of generated Services, and ten beside the kube-proxy in UPSTREAM',
            steps=[
                Needs(
                    EMULATOR,
                    vm_story(
                        'proxy',
                        KONTIKI_VM_DEBIAN='13',
                        KONTIKI_TEST_SEEDS='${KONTIKI_SEEDS:-1..60}',
                        KONTIKI_TEST_IDLE='7800',
                    ),
                    Needs(
                        variable('UPSTREAM'), vm_story('proxy', KONTIKI_TEST_SEEDS='1..10', KONTIKI_TEST_KUBE_PROXY='1')
                    ),
                )
            ],
        ),
        Part(
            'vm-scenarios',
            shows='the scenarios of the stage `packets` in IPVS mode',
            steps=[
                WithTestProgram(
                    'nodes', Needs(EMULATOR, vm_story('scenarios', KONTIKI_VM_DEBIAN='13', NODES='$test_program'))
                )
            ],
        ),
        Part(
            'vm-add-ons',
            shows='the add-ons from the folder PROJECTS that touch the network, in IPVS mode',
            steps=[
                install('unstable'),
                Needs(
                    variable('PROJECTS'),
                    WithTestProgram('nodes', Needs(EMULATOR, *map(vm_add_on_scenario, NETWORK_ADD_ONS))),
                ),
            ],
        ),
        Part(
            'vm-upkeep',
            shows='system-upgrade-controller and kured from the folder PROJECTS, under systemd',
            steps=[Needs(variable('PROJECTS'), Needs(EMULATOR, vm_story('upkeep')))],
        ),
        Part(
            'vm-k3s',
            shows='the import of k3s with Traefik in IPVS mode',
            steps=[install('traefik'), Needs(EMULATOR, vm_story('k3s', KONTIKI_VM_DEBIAN='13'))],
        ),
        Part(
            'vm-upgrade',
            shows='an upgrade from the previous release and its rollback, in IPVS mode under systemd',
            steps=[Needs(EMULATOR, with_previous_release(vm_story('upgrade', KONTIKI_VM_DEBIAN='13')))],
        ),
        Part(
            'metallb',
            shows='MetalLB from the folder PROJECTS in IPVS mode',
            steps=[Needs(variable('PROJECTS'), Needs(EMULATOR, vm_story('metallb', KONTIKI_VM_DEBIAN='13')))],
        ),
        Part(
            'vm-node',
            shows='the tests in UPSTREAM that need cgroup v2, systemd or a real host, on containerd 2',
            steps=[
                install('unstable'),
                Needs(
                    variable('UPSTREAM'),
                    Needs(EMULATOR, vm_story('node', KONTIKI_VM_DEBIAN='13', KONTIKI_VM_SECONDS='14400')),
                ),
            ],
        ),
        Part(
            'vm-kubelet',
            shows='swap, memory protection, /etc/subuid and the query for logs, on containerd 2',
            steps=[install('unstable'), Needs(EMULATOR, vm_story('kubelet', KONTIKI_VM_DEBIAN='13'))],
        ),
        Part(
            'small-host',
            shows='the short story on a machine with 1 GiB of memory',
            steps=[Needs(EMULATOR, vm_story('short', KONTIKI_VM_DEBIAN='13', KONTIKI_VM_MEMORY='1G'))],
        ),
        Part(
            'vm-disks',
            shows='late and absent disks, a snapshot and a power cut, on Debian 12 and on 13 with SELinux',
            steps=[
                Needs(
                    EMULATOR,
                    vm_run('disks', profile='debug'),
                    install('machine', KONTIKI_VM_DEBIAN='13'),
                    vm_run('short', profile='debug', KONTIKI_VM_DEBIAN='13'),
                    vm_run('disks', profile='debug', KONTIKI_VM_DEBIAN='13', KONTIKI_VM_SELINUX='1'),
                )
            ],
        ),
        Part(
            'vm-container',
            shows='the node image in Docker on cgroup v2',
            steps=[Needs(EMULATOR, install('engines'), install('image'), vm_run('container', profile='debug'))],
        ),
        Part(
            'workflows',
            shows="the workflows for GitHub in their jobs' root directories, under Docker, and on cgroup v2",
            steps=[
                Needs(
                    EMULATOR,
                    Needs(
                        root('the root directories of the jobs need root'),
                        install('engines'),
                        install('image'),
                        install('push'),
                        run('sh tests/workflows/run $target/debug/kontiki $target/workflows'),
                    ),
                )
            ],
        ),
        Part(
            'nfs',
            shows='a shared volume whose server goes away; with PROJECTS also through csi-driver-nfs',
            steps=[Needs(EMULATOR, Needs(debian_for('NFS'), install('nfs'), vm_run('nfs', profile='debug')))],
        ),
        Part(
            'calico',
            shows='pods, Services and policies with Calico from the folder PROJECTS',
            steps=[Needs(variable('PROJECTS'), Needs(EMULATOR, vm_add_on('calico')))],
        ),
        Part(
            'longhorn',
            shows='a replicated volume that follows its pod, with Longhorn from the folder PROJECTS',
            steps=[Needs(variable('PROJECTS'), Needs(EMULATOR, vm_add_on('longhorn')))],
        ),
        Part(
            'arm64',
            shows='the program for arm64 under an emulator',
            steps=[run('sh tests/vm/arm64')],
        ),
        Part(
            'arm64-node',
            shows='the short story on an emulated machine with arm64',
            steps=[run('sh tests/vm/arm64 build node')],
        ),
    ),
    files=(
        'tests/vm/',
        'tests/proxy/',
        'tests/container/',
        'tests/workflows/',
        'packaging/',
        'netproxy/src/kernel',
        'netproxy/src/compile',
        'netproxy/src/model',
        'netproxy/src/proxier',
        'netproxy/tests/packets/',
        'nodeagent/tests/rig/',
    ),
)

CHAOS = Stage(
    'chaos',
    tier=Tier.SYSTEM,
    shows='faults on real clusters: mixed, with a witness, with volumes',
    needs='loop devices',
    times=('6 min', '2 h'),
    installs='network',
    tests=patterns('tests::nodes chaos::'),
    long=(
        Part(
            'long-chaos',
            shows='thirty minutes of all faults, and the control run on the programs in UPSTREAM',
            steps=[
                BUILD_OPTIMIZED,
                chaos('mixed --time 30m'),
                chaos('restarts --time 3m --agents 1 --out $target/chaos-restarts'),
                chaos('control --time 5m --seed 1 --out $target/chaos-control'),
                Needs(
                    variable('UPSTREAM'),
                    chaos(
                        'control --time 5m --seed 1 --out $target/chaos-upstream --upstream $UPSTREAM',
                        # A guarantee that upstream breaks is a result of the control run.
                        passing_codes=(0, 1),
                    ),
                ),
            ],
        ),
        Part(
            'witness-chaos',
            shows='with a witness, two minutes of lost leaders and ten of all faults',
            steps=[
                BUILD_OPTIMIZED,
                chaos('witness --time 2m --out $target/chaos-witness'),
                chaos('mixed --witness --time 10m --out $target/chaos-witness-mixed'),
            ],
        ),
        Part(
            'volume-chaos',
            shows='ten minutes of faults during backups, moves and restores of volumes',
            steps=[
                BUILD_OPTIMIZED,
                chaos('volumes --time 10m --agents 1 --out $target/chaos-volumes'),
            ],
        ),
        Part(
            'status-chaos',
            shows='each lasting fault, until the status of every server names it',
            steps=[
                BUILD_OPTIMIZED,
                chaos('status --time 1m --agents 1 --out $target/chaos-status'),
            ],
        ),
        Part(
            'outage-chaos',
            shows='each fault of the host of an application, until a notification names both',
            steps=[
                BUILD_OPTIMIZED,
                chaos('outages --time 40s --agents 1 --out $target/chaos-outages-1'),
                chaos('outages --time 40s --agents 0 --out $target/chaos-outages-0'),
            ],
        ),
        Part(
            'incidents',
            shows='an hour of ordinary work sends nothing, and each outage of an application is sent',
            takes=patterns('tests::nodes scenarios::incidents_'),
            steps=[node_tests('scenarios::incidents_ --nocapture')],
        ),
        Part(
            'planted-bugs',
            shows='the checks find their bugs on a real cluster',
            takes=patterns('chaos::planted'),
            steps=[cargo_test('--test planted')],
        ),
    ),
    files=('chaos/suite/',),
)

# Two of upstream's tests run alone: one counts on being the only one with finished pods, and the other uses 1.5 cores.
E2E_ALONE = 'PodGarbageCollector|small scale-up'

UPSTREAM = Stage(
    'upstream',
    tier=Tier.SYSTEM,
    shows="components in separate processes; long: upstream's suites",
    needs='containerd',
    times=('1 min', 'a day'),
    tests=patterns('tests::upstream swap::all_components_run_in_processes_of_their_own'),
    long=(
        Part(
            'component-swap',
            shows="each of upstream's components in the place of ours, and the reverse",
            takes=patterns('tests::upstream swap::'),
            steps=[Needs(variable('UPSTREAM'), upstream_tests('swap:: --skip swap::imported::'))],
        ),
        Part(
            'real-imports',
            shows='clusters of kubeadm and k3s are migrated as the report says',
            steps=[upstream_tests('swap::imported::')],
        ),
        Part(
            'conformance',
            shows="upstream's conformance tests, twice on five hosts",
            steps=[
                BUILD_OPTIMIZED,
                e2e_suite('--runs 2'),
            ],
        ),
        Part(
            'cri-o',
            shows="an installation and upstream's tests of a node, on the CRI-O in the folder PROJECTS",
            takes=patterns('tests::nodes docs::runtime::an_installation_runs_on_cri_o'),
            steps=[
                Needs(
                    variable('PROJECTS'),
                    node_tests('docs::runtime::an_installation_runs_on_cri_o'),
                    BUILD_OPTIMIZED,
                    e2e_suite('--cri-o $PROJECTS/cri-o --servers 1 --agents 1 --procs 20'),
                )
            ],
        ),
        Part(
            'e2e-nodes-apps',
            shows="upstream's other tests of nodes, sig-apps and sig-scheduling",
            steps=[
                BUILD_OPTIMIZED,
                e2e_suite('--beyond'),
            ],
        ),
        Part(
            'e2e-network',
            shows="upstream's tests of sig-network, with two address families and with IPv6",
            steps=[
                BUILD_OPTIMIZED,
                # Some tests give a terminating pod 100 s, and wait for half of that. With more tests beside them, two
                # cores are too slow.
                e2e_suite('--network dual --procs 12'),
                e2e_suite('--network ipv6 --procs 12'),
            ],
        ),
        Part(
            'e2e-preview',
            shows="upstream's tests of the features of the preview, with the containerd 2 in CONTAINERD",
            steps=[
                BUILD_OPTIMIZED,
                Needs(variable('CONTAINERD'), on_containerd_2(e2e_suite('--preview --servers 1 --procs 6'))),
            ],
        ),
        Part(
            'e2e-other',
            shows='the other e2e tests that are known to pass, with the containerd 2 in CONTAINERD',
            steps=[
                BUILD_OPTIMIZED,
                Needs(
                    variable('CONTAINERD'),
                    on_containerd_2(
                        e2e_suite(f'--rest --servers 1 --skip "{E2E_ALONE}|sig-autoscaling" --procs 12'),
                        # A test of autoscaling requests up to 2.5 cores and uses 0.8.
                        e2e_suite(
                            f'--rest --servers 1 --only sig-autoscaling --skip "{E2E_ALONE}" --agents 5 --procs 3'
                        ),
                        e2e_suite(f'--rest --servers 1 --only "{E2E_ALONE}" --procs 1'),
                    ),
                ),
            ],
        ),
    ),
)

STAGES = (
    LINT,
    UNIT,
    SIMULATOR,
    RECORDED,
    KUBECTL,
    SERVERS,
    NODES,
    PACKETS,
    OUTAGES,
    MANUAL,
    CLIENTS,
    VM,
    CHAOS,
    UPSTREAM,
)
BY_NAME = {stage.name: stage for stage in STAGES}
OWNERS = Owners(STAGES)
