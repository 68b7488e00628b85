name: Long checks
on:
  schedule: [{cron: "17 2 * * 0"}]
  workflow_dispatch:
permissions: {contents: read}

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with: {persist-credentials: false}
      - id: list
        run: echo "parts=$(.ci/full --list)" >>"$GITHUB_OUTPUT"

  full:
    needs: list
    runs-on: ubuntu-latest
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    # The part kubernetes creates namespaces and mounts.
    container: {image: "rust:1.100-bookworm", options: --init --privileged}
    steps:
      - uses: actions/checkout@v7
        # The part kubernetes upgrades from a released chart, which it takes from the history.
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/setup
      - run: .ci/full "$PART"
        env:
          PART: ${{ matrix.part }}
