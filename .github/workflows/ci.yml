name: ci

# A push runs the jobs of the gate side by side. Each night, and on request, the slow parts run. .ci/run lists both.
on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  KIND: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch') && 'part' || 'job' }}

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "names=$(bash .ci/run --list "${KIND}s")" >>"$GITHUB_OUTPUT"

  check:
    needs: list
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the released commits are built, to upgrade from them
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Rust
        run: rustup toolchain install 1.95.0 --profile minimal --component clippy,rustfmt && rustup default 1.95.0
      - name: Run it as root, or the steps with images, cgroups and namespaces would be left out
        env:
          NAME: ${{ matrix.name }}
        run: |
          git config --global safe.directory "$PWD"
          sudo env "PATH=$PATH" "HOME=$HOME" bash .ci/run "--$KIND" "$NAME"
