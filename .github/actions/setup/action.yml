name: Set up
description: Provides the two tools that the scripts in .ci cannot take from Debian 12
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with: {node-version: 26}
    - uses: mamba-org/setup-micromamba@v2
      with: {init-shell: none}
    # The container's user does not own the checkout, and some checks clone it.
    - run: git config --system --add safe.directory '*'
      shell: bash
