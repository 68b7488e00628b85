name: Set up
description: Provides the tools that the scripts in .ci cannot take from Debian 12
runs:
  using: composite
  steps:
    # The image has rustup's minimal profile.
    - run: rustup component add clippy rustfmt
      shell: bash
    - uses: actions/setup-node@v7
      with: {node-version: 26}
    - uses: mamba-org/setup-micromamba@v3
      with: {init-shell: none}
    # The container's user does not own the checkout, and some checks clone it.
    - run: git config --system --add safe.directory '*'
      shell: bash
