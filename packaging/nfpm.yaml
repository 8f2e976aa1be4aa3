# Describes the packages for nfpm. .ci/package fills in the variables.
name: kontiki
version: ${VERSION}
arch: ${ARCH}
platform: linux
section: admin
priority: optional
maintainer: Kontiki <kontiki@localhost>
description: |
  A complete Kubernetes cluster in one program, without etcd.
  Start a server with: sudo kontiki install server
license: Apache-2.0
contents:
  - src: ${PROGRAM}
    dst: /usr/bin/kontiki
    file_info: {mode: 0755}
scripts:
  postinstall: packaging/postinstall.sh
  preremove: packaging/preremove.sh
overrides:
  deb:
    depends: ["libc6 (>= 2.34)"]
    # For worker nodes. A server with --no-agent needs none of them.
    recommends: [containerd, runc, containernetworking-plugins, nftables, iptables]
  rpm:
    recommends: [containerd, runc, containernetworking-plugins, nftables, iptables]
