name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04 # This image has conda, which the s3 stage needs.
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run lint docs oldest mac
          - .ci/run binary live s3
          - .ci/run tests slow # Root ignores file permissions, so the tests also run as an ordinary user.
          - .ci/as-root .ci/run tests slow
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
      - run: ${{ matrix.command }}

  # The README's test command and the smoke test, with the newest Python and the newest dependencies.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: 3.x
          check-latest: true
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - run: python -m pip install -e ".[test]"
      - run: python -m p2pmods demo
      - name: Start systemd for the runner's account, which has no login session
        if: runner.os == 'Linux'
        run: |
          sudo loginctl enable-linger "$USER"
          sudo systemctl start "user@$UID.service"
          echo "XDG_RUNTIME_DIR=/run/user/$UID" >>"$GITHUB_ENV"
      # Nobody can grant the Local Network permission on a hosted Mac.
      - run: python -m tests.smoke --require-service ${{ runner.os == 'macOS' && '--loopback' || '' }}
      - run: python -m pytest
        if: ${{ !cancelled() }}

  coverage:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: requirements.lock
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - run: pip install --require-hashes -r requirements.lock && pip install --no-deps --no-build-isolation -e .
      - run: .ci/coverage
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: coverage
          path: htmlcov
