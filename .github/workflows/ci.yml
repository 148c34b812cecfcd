# This workflow has been checked with actionlint, but has never been run. Expect to adjust
# it, especially for macOS and Windows: see docs/reference/platforms.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 6 * * 1"  # Advisories appear without any change here. Only the audit runs.

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # This needs the internet, so .ci/run does not include it.
  audit:
    name: Audit the ${{ matrix.versions }} versions
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    strategy:
      fail-fast: false
      matrix:
        include:
          - {versions: lowest, requirements: lowest.txt}
          - {versions: pinned, requirements: test.txt}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - run: python -m pip install pip-audit==2.10.1
      - run: >-
          pip-audit --strict --no-deps --disable-pip
          --requirement tools/requirements/${{ matrix.requirements }}

  linux:
    name: Linux (${{ matrix.part }})
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [lint, docs, trial, main, full, simulations, exclusive]
    container:
      image: debian:12
      # The tests create network namespaces and mount small file systems.
      options: --privileged --init
    steps:
      - name: Install Git
        run: apt-get update -q && apt-get install -y -q --no-install-recommends git ca-certificates
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: bash .ci/run ${{ matrix.part }}
      - name: Upload the documentation site
        if: matrix.part == 'docs'
        uses: actions/upload-artifact@v7
        with:
          name: docs
          path: build/docs
          include-hidden-files: true  # Two pages come from .github.

  versions:
    name: Main suite, Python ${{ matrix.python }}
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        # The oldest and the newest version that pyproject.toml names.
        python: ["3.11", "3.15"]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - name: Allow the user namespaces in which tests partition their networks
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: make test PYTHON=python${{ matrix.python }}

  wheel:
    name: Build the wheel
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - run: python -m pip install -c tools/requirements/full.txt build
      - run: python -m build
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist

  platforms:
    name: ${{ matrix.os }}, Python ${{ matrix.python }}
    needs: wheel
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
        python: ["3.11", "3.15"]
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Install the wheel that was built on Linux
        run: python -m pip install -r tools/requirements/test.txt dist/*.whl
      - name: Check the installed commands
        run: gossipchat version && twistd gossipchat --help
      - name: Add the loopback addresses that macOS lacks
        if: runner.os == 'macOS'
        run: for host in $(seq 2 20); do sudo ifconfig lo0 alias "127.0.0.$host" up; done
      - name: Run the integration tests
        run: python -m twisted.trial tests.integration
