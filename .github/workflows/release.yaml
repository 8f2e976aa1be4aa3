name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  # Builds the packages and images for amd64 and arm64. A newer system would need a newer glibc than RHEL 9 has.
  package:
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      # The build runs a node, to order the functions of the program.
      # Nodes load modules, and keep their overlays in /tmp, which therefore must not be one itself.
      options: --privileged --init --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp
    env:
      # The checkout belongs to another user than root.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: ./x package
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/package
          compression-level: 0

  # Installs each archive, which runs a pod with the downloaded runtime.
  install:
    needs: package
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/package
      - uses: ./packaging/action
        with:
          mode: node
          release: target/package

  # Only this job, which compiles nothing, gets the key and may write.
  publish:
    needs: install
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: target/package
      - run: ./x publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          KONTIKI_REGISTRY: ghcr.io/${{ github.repository_owner }}
          KONTIKI_SIGNING_KEY: ${{ secrets.KONTIKI_SIGNING_KEY }}
