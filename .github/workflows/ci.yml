name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 300 || 120 }}
    # Debian pins the protoc version that the generated code was built with. Fault injection needs
    # network namespaces and FUSE, and an init process to reap killed nodes.
    container:
      image: node:20-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # compatibility tests build the released commits
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.26.x
          check-latest: true # govulncheck fails without the security fixes of Go
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v2 # for RabbitMQ and the Python interpreter
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run --all
        env:
          KVONCE_FULL_TESTS: ${{ github.event_name == 'schedule' && '1' || '' }}

  nightly:
    name: ${{ matrix.name }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: node:20-bookworm
      options: --privileged --init
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: planted-faults
            arguments: broken
          - name: soak
            arguments: soak --duration 60m --seed ${{ github.run_number }}000
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run tools
      - run: go run ./jepsen/cmd/jepsen ${{ matrix.arguments }} --out results
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.name }}
          path: |
            results/**/*.html
            results/**/*.jsonl
            results/**/*.log
