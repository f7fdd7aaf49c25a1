name: Stages

on:
  workflow_call:
    inputs:
      stages:
        description: The arguments of .ci/run
        type: string
        default: ""
      minutes:
        description: The time limit
        type: number
        required: true

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems, create namespaces, and leave orphans for init to reap.
      options: --privileged --init
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the stage previous-release builds an earlier commit
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install the base tools
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends acl attr fuse3 iproute2 python3-dev python3-venv
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$PWD"
      - name: Run
        env:
          STAGES: ${{ inputs.stages }}
          SKIPS_FAIL: "1"
        run: xargs .ci/run <<< "$STAGES"
