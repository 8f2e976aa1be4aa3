name: Start Kontiki
description: Installs Kontiki on a Linux runner, starts a cluster, and sets KUBECONFIG for the following steps. The cluster ends with the job.

inputs:
  mode:
    description: "`dev` for a control plane in memory, or `node` for a server that runs pods."
    default: dev
  flags:
    description: Further flags of `kontiki dev` or `kontiki install server`, separated by white space.
    default: ""
  release:
    description: URL or folder of a release; by default the release with the tag of this action.
    default: ""
  public-key:
    description: File with the public key of the publisher. The release must then have its signature.
    default: ""
  job-status:
    description: Do not set it. It tells the last step whether to print the logs.
    default: ${{ job.status }}

outputs:
  kubeconfig:
    description: Path of the administrator's kubeconfig.

runs:
  using: node24
  main: main.cjs
  post: post.cjs
