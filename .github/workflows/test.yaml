name: test

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install Debian's packages, and create namespaces and cgroups.
    container:
      image: python:3.15-bookworm
      # Nodes load modules, and keep their overlays in /tmp, which therefore must not be one itself.
      options: --privileged --init --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp
    timeout-minutes: 240
    env:
      # The disk of a runner is too small for debug information.
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "false"
      # The checkout belongs to another user than root.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Installs rustup, which takes the version from rust-toolchain.toml.
      - uses: dtolnay/rust-toolchain@stable
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: ./x test
      - run: ./x test system
