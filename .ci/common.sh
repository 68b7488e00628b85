# shellcheck shell=bash
# Shared by .ci/run and .ci/full.

step() {
    printf '\n== %s (at %d s)\n' "$*" "$SECONDS"
    "$@"
}

# Installs Debian packages if the program is missing.
require() {
    local program=$1
    shift
    command -v "$program" >/dev/null && return
    apt-get update -qq && apt-get install -qq -y "$@" >/dev/null && return
    echo "$program is missing; install $*" >&2
    return 1
}

# Downloads BookKeeper and Pulsar, so that no test waits for the network.
fetch_servers() {
    require javac openjdk-17-jdk-headless
    require mvn maven
    require curl curl
    tests/rig/bookkeeper/rig fetch
    tests/rig/pulsar/rig fetch
}

# Installs the pinned packages of tests/browser/package-lock.json.
fetch_node_tools() {
    require npm nodejs npm
    [ tests/browser/node_modules/.package-lock.json -nt tests/browser/package-lock.json ] ||
        npm ci --prefix tests/browser --silent --ignore-scripts --no-audit --no-fund
}

# The programs of the tests that are marked "needs tools".
fetch_tools() {
    require chromium --no-install-recommends chromium
    require promtool --no-install-recommends prometheus
}
