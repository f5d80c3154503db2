# Builds the image, the packages and the wheels for a tag such as v1.2.3, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - name: Check that the tag names the version in Cargo.toml
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          echo "VERSION=${GITHUB_REF_NAME#v}" >> "$GITHUB_ENV"
      - run: docker build --file deploy/container/Dockerfile --tag "synod:$VERSION" .
      # The image's programs need an older glibc than those built on the runner would.
      - name: Package the programs of the image
        run: |
          docker cp "$(docker create "synod:$VERSION"):/usr/bin" "$RUNNER_TEMP/programs"
          cargo x package --programs "$RUNNER_TEMP/programs"
      - name: Start a cluster from the wheels
        run: |
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install target/package/*.whl
          "$RUNNER_TEMP/venv/bin/kvctl" demo --redis --exec 'put a 1'
      - name: Add the image
        working-directory: target/package
        run: |
          docker save --output "synod-$VERSION-image.tar" "synod:$VERSION"
          sha256sum "synod-$VERSION-image.tar" >> "synod-$VERSION.sha256"
      - run: gh release create "$GITHUB_REF_NAME" --draft --notes "See CHANGELOG.md." target/package/*
        env:
          GH_TOKEN: ${{ github.token }}
