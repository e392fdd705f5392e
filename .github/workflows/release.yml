# Builds a tag's files and attaches them to a draft release, which a maintainer reviews and publishes.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04 # This image has conda.
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - name: Install a Python that runs with an older C library than this system's
        run: |
          conda create --yes --prefix "$RUNNER_TEMP/python" --override-channels --channel conda-forge python=3.11
          echo "BINARY_PYTHON=$RUNNER_TEMP/python/bin/python" >>"$GITHUB_ENV"
      - run: .ci/as-root .ci/release "$GITHUB_REF_NAME"
      - name: Run the binary on the oldest supported Linux
        run: |
          tar --extract --file dist/*/*-linux-*.tar.gz --directory "$RUNNER_TEMP" p2pmods
          docker run --rm --network none --volume "$RUNNER_TEMP/p2pmods:/p2pmods:ro" ubuntu:22.04 /p2pmods demo
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: dist/*/*

  binary:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { os: macos-15, platform: darwin-arm64, program: p2pmods }
          - { os: macos-15-intel, platform: darwin-x86_64, program: p2pmods }
          - { os: windows-2025, platform: windows-x86_64, program: p2pmods.exe }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    env:
      PROGRAM: ${{ matrix.program }}
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false # This project has no go.sum.
      - run: python -m pip install --require-hashes -r requirements.lock
      - run: python -m pip install --no-deps --no-build-isolation -e .
      - run: .ci/onefile python
      # Nobody can grant the Local Network permission on a hosted Mac.
      - run: >-
          python -m tests.smoke --binary "dist/$PROGRAM" --require-service
          ${{ runner.os == 'macOS' && '--loopback' || '' }}
      - name: Check the version and pack the binary
        run: |
          version=${GITHUB_REF_NAME#v}
          [ "$("dist/$PROGRAM" --version | tr -d '\r')" = "p2pmods $version" ]
          mkdir "dist/$version"
          cp LICENSE dist
          tar -czf "dist/$version/p2pmods-$version-$PLATFORM.tar.gz" -C dist "$PROGRAM" LICENSE
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.platform }}
          path: dist/*/*
          if-no-files-found: error

  # This job has the permission to write, so it runs none of the project's code or dependencies.
  draft:
    needs: [build, binary]
    if: ${{ !cancelled() && needs.build.result == 'success' }} # A binary that has failed is left out.
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - run: cd dist/* && sha256sum p2pmods-* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" dist/*/* --draft --verify-tag --notes "See CHANGELOG.md."
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
