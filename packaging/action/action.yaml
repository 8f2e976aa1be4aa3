name: Start Kontiki
description: Installs Kontiki on a Linux runner, starts a cluster, and sets KUBECONFIG for the following steps.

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

outputs:
  kubeconfig:
    description: Path of the administrator's kubeconfig.
    value: ${{ steps.start.outputs.kubeconfig }}

runs:
  using: composite
  steps:
    - id: start
      shell: sh
      run: sh "$GITHUB_ACTION_PATH/start"
      env:
        MODE: ${{ inputs.mode }}
        FLAGS: ${{ inputs.flags }}
        RELEASE: ${{ inputs.release }}
        PUBLIC_KEY: ${{ inputs.public-key }}
        ACTION_REPOSITORY: ${{ github.action_repository }}
        ACTION_REF: ${{ github.action_ref }}
