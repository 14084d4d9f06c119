name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # A program that is built on a later Ubuntu doesn't run on RHEL 9.
        machine: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - name: The tag names the version
        run: 'grep -qx "appVersion: ${GITHUB_REF_NAME#v}" deploy/helm/Chart.yaml'
      - name: Rust
        run: rustup toolchain install 1.95.0 --profile minimal && rustup default 1.95.0
      - name: Make the files, and try each
        run: |
          git config --global safe.directory "$PWD"
          as_root=(sudo env "PATH=$PATH" "HOME=$HOME")
          "${as_root[@]}" bash deploy/release.sh
          "${as_root[@]}" bash tests/deployment/release.sh
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/release-files

  publish:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: files
      - name: A draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        # Each machine has packed the chart.
        run: |
          rm files/*-arm/*.tgz
          sed -i '/\.tgz$/d' files/*-arm/*.sha256
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." files/*/*
