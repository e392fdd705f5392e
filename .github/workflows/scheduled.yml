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
        stage: [long, guards, mutants]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The version comes from the history.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - run: .ci/as-root .ci/run ${{ matrix.stage }}

  # The node mirrors parts of the `go` command, so a prerelease must be tried before users have it.
  newest:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.x"
          check-latest: true
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - name: Put the newest Go on PATH, even if it is a prerelease
        shell: bash
        run: |
          # A tilde makes `sort` put go1.28rc1 before go1.28.0.
          newest=$(curl -fsS 'https://go.dev/dl/?mode=json&include=all' | jq -r '.[].version' |
            sed -E 's/(beta|rc)/~\1/' | sort -V | tail -n 1 | tr -d '~')
          goroot=$(GOTOOLCHAIN=$newest go env GOROOT)
          sudo cp -R "$goroot" /opt/newest-go # The lab's machines cannot read the runner's home directory.
          echo /opt/newest-go/bin >>"$GITHUB_PATH"
      - run: go version && python3 --version
      - run: .ci/as-root .ci/run tests slow
