# Each job calls the make targets and scripts that also run on your own machine: see docs/develop/ci.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  fast:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04]
        python: ["3.11", "3.12", "3.13", "3.14"]
        include:
          - {os: macos-15, python: "3.13"}
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make demo ARGS=--check
      - run: make test
        # lupa has no LuaJIT for macOS, so the tests of Lua fail there. That must not stop a release.
        continue-on-error: ${{ startsWith(matrix.os, 'macos') }}

  stage:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        # A job builds the release itself if its stage needs one.
        stage: [fast, demo, essential, slice, static, node, docker]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests need Debian's packages, and start nodes and engines in namespaces of their own.
    # These keep their containers in /tmp, which therefore must not be an overlay.
    # A job's container has no systemd, so the tests create their cgroups directly in the runner's hierarchy.
    container: &debian
      image: debian:12
      options: --privileged --init --cgroupns=host --shm-size=2g --sysctl net.ipv6.conf.all.disable_ipv6=0
      volumes: [/tmp, "/lib/modules:/lib/modules:ro"]
    steps:
      - &prerequisites
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends git ca-certificates bzip2 curl kmod procps
          git config --system --add safe.directory '*'
          modprobe --all br_netfilter overlay
          # Ubuntu restricts the user namespaces in which tests run without root.
          sysctl --ignore kernel.apparmor_restrict_unprivileged_userns=0
      # Tests take the earlier releases from the history.
      - &checkout
        uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - &micromamba
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # The default HOME belongs to the runner's user, so pip would not use its cache.
      - run: HOME=/root .ci/run ${{ matrix.stage }}
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: reports-${{ matrix.stage }}
          path: build/reports
          overwrite: true

  skips:
    needs: stage
    if: ${{ !cancelled() && github.event_name != 'schedule' }}
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          pattern: reports-*
          path: build/reports
          merge-multiple: true
      - run: .ci/run skips

  night:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    strategy:
      fail-fast: false
      matrix:
        stage: [upgrades, nodes, oversized, incidents, slow, modules, schedules, internals, versions, artefacts, libraries]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    steps:
      - *prerequisites
      - *checkout
      - *micromamba
      - run: HOME=/root .ci/before-release ${{ matrix.stage }}

  release:
    if: github.ref_type == 'tag'
    needs: [fast, stage, skips, night]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: *debian
    permissions:
      contents: write
    steps:
      - *prerequisites
      - *checkout
      - *micromamba
      - name: Build and try the files
        run: |
          apt-get install -y -qq --no-install-recommends make python3-venv python3-dev gcc mmdebstrap systemd gh \
            debian-archive-keyring gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
          version=${GITHUB_REF_NAME#v}
          grep -qxF "__version__ = \"$version\"" meshd/__init__.py || { echo "the tag is not the version of meshd/__init__.py"; exit 1; }
          make release
          .ci/install-artefacts "dist/$version"
        shell: bash
      - name: Publish them
        run: |
          version=${GITHUB_REF_NAME#v}
          case $version in *[a-z]*) prerelease=true ;; *) prerelease=false ;; esac
          gh release create "$GITHUB_REF_NAME" --prerelease="$prerelease" --title "meshd $version" \
            --notes-file "dist/$version.notes.md" "dist/$version"/*
        shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
