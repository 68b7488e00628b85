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

# Runs a program of a PyPI package, which it installs if needed.
python_tool() {
    local package=$1 program=$2
    shift 2
    local directory=${CARGO_TARGET_DIR:-target}/python-tools/$program
    require pip3 python3-pip
    [ -x "$directory/bin/$program" ] || pip3 install --quiet --target "$directory" "$package"
    "$directory/bin/$program" "$@"
}

# Installs packages of conda-forge if the program is missing, and puts them last on PATH.
require_conda() {
    local program=$1 prefix
    shift
    command -v "$program" >/dev/null && return
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/conda-tools/$program")
    [ -x "$prefix/bin/$program" ] ||
        micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "$@" >/dev/null ||
        { echo "$program is missing; install it or micromamba" >&2; return 1; }
    PATH=$PATH:$prefix/bin
}

# On a full disk the bookies become read-only, and each test with real servers waits for its timeout.
require_disk_space() {
    local directory free
    for directory in "${CARGO_TARGET_DIR:-target}" "${TMPDIR:-/tmp}"; do
        free=$(df --output=avail --block-size=1M "$directory" | tail -1)
        [ "$free" -ge 2048 ] && continue
        echo "$directory has only $((free)) MiB free; the tests with real servers need 2 GiB" >&2
        return 1
    done
}

# Installs the programs that tests with real servers call. Downloads BookKeeper and Pulsar, so that no test waits for
# the network.
fetch_servers() {
    fetch_java
    require curl curl
    require faketime faketime
    require promtool --no-install-recommends prometheus
    tests/rig/bookkeeper/rig fetch
    tests/rig/pulsar/rig fetch
    # Each is started only a few times, which does not pay for a class archive.
    RIG_NO_ARCHIVE=1 fetch_pulsar 3.0.7 4.0.7
}

fetch_pulsar() {
    local release
    for release; do PULSAR_VERSION=$release tests/rig/pulsar/rig fetch; done
}

# The default releases run on JDK 25, and older ones on JDK 17.
fetch_java() {
    fetch_jdk 25
    fetch_jdk 17
    # Tests call jar and keytool.
    PATH=$PATH:$JAVA25_HOME/bin
    require_conda mvn maven
}

# Exports JAVA<major>_HOME for the rigs. A JDK that is not installed comes from conda-forge, because Debian 12 has no JDK 25.
fetch_jdk() {
    local major=$1 variable=JAVA$1_HOME prefix home
    prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/jdk$major")
    if [ -z "${!variable:-}" ] && ! tests/rig/pulsar/rig jdk "$major" >/dev/null 2>&1; then
        [ -x "$prefix/lib/jvm/bin/javac" ] ||
            micromamba create -q -y -p "$prefix" --override-channels -c conda-forge "openjdk=$major" >/dev/null ||
            { echo "JDK $major is missing; install it or micromamba, or set $variable" >&2; return 1; }
        export "$variable=$prefix/lib/jvm"
    fi
    home=$(tests/rig/pulsar/rig jdk "$major") && export "$variable=$home"
}

# Installs the pinned packages of tests/browser/package-lock.json.
fetch_node_tools() {
    require npm nodejs npm
    [ tests/browser/node_modules/.package-lock.json -nt tests/browser/package-lock.json ] ||
        npm ci --prefix tests/browser --silent --ignore-scripts --no-audit --no-fund
}

# The programs of the tests that are marked "needs tools".
fetch_tools() {
    require faketime faketime
    require chromium --no-install-recommends chromium
    require promtool --no-install-recommends prometheus
}
