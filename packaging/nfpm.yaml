# Describes the packages for nfpm. packaging/build fills in the variables, and may add to the last list.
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
scripts:
  postinstall: packaging/postinstall.sh
  preremove: packaging/preremove.sh
deb:
  compression: ${DEB_COMPRESSION}
rpm:
  compression: "${RPM_COMPRESSION}"
# For worker nodes. A server with --no-agent needs none of them.
recommends: [${RECOMMENDED}]
overrides:
  deb:
    depends: ["libc6 (>= 2.34)", libgcc-s1]
  rpm:
    depends: ["glibc >= 2.34", libgcc]
    recommends: [${RPM_RECOMMENDED}]
contents:
  - src: ${PROGRAM}
    dst: /usr/bin/kontiki
    file_info: {mode: 0755}
