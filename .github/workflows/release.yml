name: release

on:
  push:
    tags: ["v[0-9]*"] # the root module's; scripts/release makes it

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/stages.yml
    with:
      stages: dist
  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # creates the release
    env:
      VERSION: ${{ github.ref_name }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # nothing that another run has written gets into a release
      - run: make dist
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: >
          gh release create "$VERSION" dist/* --verify-tag --prerelease="$PRERELEASE" --title "$VERSION"
          --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$VERSION/CHANGELOG.md)."
