name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag, the version and the changelog agree
        run: |
          grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep --fixed-strings "## ${GITHUB_REF_NAME#v} - " CHANGELOG.md
      - run: make dist
      - name: Start the binary on other distributions
        run: |
          tar -xf target/dist/meshstore-*64.tar.gz -C target --strip-components=1
          for image in rockylinux:8 amazonlinux:2023 fedora:latest debian:12 ubuntu:22.04; do
            docker run --rm --volume "$PWD/target/bin:/usr/local/bin:ro" "$image" meshstore cluster bootstrap
          done
      - name: Follow the production guide with the package
        run: |
          scripts/setup.sh hosts
          sudo tests/production/run.py target/dist/*.deb
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist/meshstore*

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Push the multi-architecture image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "dist/meshstore-$version-linux-$architecture.image.tar.gz"
            docker tag "meshstore:$version" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Create the release
        run: |
          (cd dist && sha256sum meshstore* >SHA256SUMS)
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { current = $2 == version; next } current' CHANGELOG.md >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
