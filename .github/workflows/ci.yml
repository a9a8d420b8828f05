# Runs the tests for each change. For a tag, it also publishes a release and an image.
# actionlint accepts this file, but it has never run on a host.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      # The tests mount, and make loop devices and namespaces. Their folders must not be on an overlay.
      options: --privileged --init
      volumes: ["/dev:/dev", "/lib/modules:/lib/modules:ro", "/mnt/tmp:/tmp"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v6
        with:
          path: ~/.cache/ministry
          key: build-${{ hashFiles('Cargo.lock', 'deploy/local/*', 'tests/setup.sh') }}
      - run: |
          chmod 1777 /tmp
          apt-get update
          apt-get install --yes kmod
          rustup component add clippy rustfmt
      - run: .ci/run

  build:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    # The programs then run with the C library of Debian 12, and with each later one.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: deploy/release --output dist
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Build the image
        run: |
          cp dist/*.deb deploy/container
          docker build --tag "ministry:${GITHUB_REF_NAME#v}" deploy/container
          cd dist
          docker save "ministry:${GITHUB_REF_NAME#v}" --output "ministry-${GITHUB_REF_NAME#v}-image.tar"
          sha256sum -- *-image.tar >>SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --notes "See CHANGELOG.md." dist/*
        env:
          GH_TOKEN: ${{ github.token }}
