name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  lint:
    uses: ./.github/workflows/stages.yml
    with:
      stages: all-lints
      minutes: 30

  tests:
    uses: ./.github/workflows/stages.yml
    with:
      stages: all-tests
      minutes: 90

  scheduled:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        stage: [advisories, install, quick-start, previous-release, mount, s3-clients, s3-versioning, hadoop-peers, overwrites, mutant-tests, seeds, fuzz]
    uses: ./.github/workflows/stages.yml
    with:
      stages: ${{ matrix.stage }}
      minutes: 240
