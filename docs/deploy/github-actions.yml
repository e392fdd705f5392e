# Copy this file to .github/workflows/ in a Go project. The job needs only `go`, not p2pmods.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  GOPRIVATE: git.corp.example

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # A restored module cache would keep serving a version that the server has since denied.

      # GOPROXY names only the server. With `SERVER|…`, `go` would also move on after a 401 or a 403, which would
      # hide a revoked token and bypass the rules. So this step decides once whether to use the server.
      - name: Use the module server if it is up
        env:
          SERVER: modules.example.com # HOST, or HOST:PORT if the port is not 443
          TOKEN: ${{ secrets.MODULES_TOKEN }}
        run: |
          if [ -z "$TOKEN" ]; then
            echo "::notice::No token, as in a pull request from a fork. Using the default GOPROXY."
          elif curl -fsS -o /dev/null --max-time 5 --retry 2 --retry-all-errors "https://$SERVER/-/readyz"; then
            (umask 077 && echo "machine $SERVER login ci password $TOKEN" > "$RUNNER_TEMP/netrc")
            {
              echo "NETRC=$RUNNER_TEMP/netrc"
              echo "GOPROXY=https://$SERVER"
              echo "GONOPROXY=none"
            } >> "$GITHUB_ENV"
          else
            echo "::warning::$SERVER is not available. Using the default GOPROXY, without the server's rules."
          fi

      - run: go mod download
      - run: go test ./...
