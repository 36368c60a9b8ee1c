# Functions that install Debian and conda-forge packages. Other scripts source this file.

say() { echo "deps: $*"; }
die() {
    echo "deps: $*" >&2
    exit 1
}

# Installs Debian packages if run as root. Otherwise it fails and prints the command to run.
install_packages() {
    [ $# -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || die "Debian packages are missing; as root: apt-get install $*"
    command -v apt-get >/dev/null || die "please install these packages or their equivalents: $*"
    say "installing $*"
    local log=$LOCAL/apt.log
    mkdir -p "$LOCAL"
    apt_install "$@" >"$log" 2>&1 || { apt-get update >>"$log" 2>&1 && apt_install "$@" >>"$log" 2>&1; } || {
        tail -5 "$log" >&2
        die "apt-get could not install $*; see $log"
    }
}

apt_install() { DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@"; }

# fetch_debian_source PACKAGE RELEASE: downloads a source package of Debian into the current directory, from the
# system's own mirror and with package lists of its own.
fetch_debian_source() {
    local mirror options
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m1 '/debian/$') || {
        echo "deps: found no Debian mirror" >&2
        return 1
    }
    mkdir -p lists/partial cache
    echo "deb-src $mirror $2 main" >sources.list
    options=(-o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=/nonexistent
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD/cache")
    apt-get "${options[@]}" update && apt-get "${options[@]}" source --download-only "$1"
}

conda_tool() { command -v micromamba || command -v mamba || command -v conda; }

# conda_packages DIRECTORY PACKAGE…: replaces the directory with a conda-forge environment that has these packages.
conda_packages() {
    local tool directory=$1
    shift
    tool=$(conda_tool) || die "please install micromamba, to fetch $*"
    rm -rf "$directory"
    "$tool" create -q -y -p "$directory" -c conda-forge --override-channels "$@" >"$LOCAL/conda.log" 2>&1 || {
        tail -5 "$LOCAL/conda.log" >&2
        die "could not fetch $* from conda-forge"
    }
}
