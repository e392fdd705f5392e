# The checks that take too long for each change.
name: Scheduled

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        stage: [long, guards]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The version comes from the history.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: .ci/as-root .ci/run ${{ matrix.stage }}
