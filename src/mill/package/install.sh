#!/bin/sh
# Downloads one release of Mill, verifies it and installs it. `cargo xtask dist` fills in the location and the checksums.
set -eu

url=${MILL_DOWNLOAD_URL:-'@URL@'}
checksums='@CHECKSUMS@'

usage() {
    cat <<'TEXT'
Usage: sh install.sh [--dir DIR]   install the `mill` command (default: /usr/local/bin for root, else ~/.local/bin)
       sh install.sh --node        install the deb or rpm package and start its units; needs root

MILL_DOWNLOAD_URL names another location of the same files.
TEXT
}

fail() {
    printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null 2>&1
}

platform() {
    case $(uname -s) in
        Linux) system=linux ;;
        Darwin) system=macos ;;
        MINGW* | MSYS* | CYGWIN*) system=windows ;;
        *) fail "Mill doesn't run on $(uname -s)" "use Linux, macOS or Windows" ;;
    esac
    case $(uname -m) in
        x86_64 | amd64) architecture=amd64 ;;
        aarch64 | arm64) architecture=arm64 ;;
        *) fail "there is no build for $(uname -m)" "build Mill from its source" ;;
    esac
    echo "$system-$architecture"
}

# Downloads the file $1 into $work, and compares it with its checksum.
download() {
    expected=$(printf '%s\n' "$checksums" | awk -v name="$1" '$2 == name { print $1 }')
    [ -n "$expected" ] || fail "this release has no $1" "build Mill from its source"
    [ -n "$url" ] || fail "the download location is unknown" "set MILL_DOWNLOAD_URL to the directory with $1"
    from=${url%/}/$1
    if has curl; then
        curl --fail --silent --show-error --location --retry 3 --output "$work/$1" --url "$from"
    elif has wget; then
        wget -q -O "$work/$1" -- "$from"
    else
        fail "neither curl nor wget is installed" "install one of them"
    fi || fail "$from can't be downloaded" "check the network and the location; nothing was installed"
    if has sha256sum; then
        actual=$(sha256sum <"$work/$1")
    else
        actual=$(shasum -a 256 <"$work/$1")
    fi
    [ "${actual%% *}" = "$expected" ] ||
        fail "$from has the wrong checksum" "it is damaged, or of another release than this script; nothing was installed"
}

install_client() {
    program=mill
    case $name in *-windows-*) program=mill.exe ;; esac
    [ ! -d "$directory/$program" ] || fail "$directory/$program is a directory" "choose another directory with --dir"
    download "$name.tar.gz"
    (cd "$work" && tar -xzf "$name.tar.gz" "$program")
    { mkdir -p "$directory" && draft=$(mktemp "$directory/.mill.XXXXXX"); } ||
        fail "$directory can't be written" "run this as root, or choose another directory with --dir"
    cp "$work/$program" "$draft"
    chmod 755 "$draft"
    version=$("$draft" --version) || fail "this build doesn't run here" "build Mill from its source; nothing was installed"
    mv -f "$draft" "$directory/$program"
    echo "installed $version as $directory/$program"
    case :$PATH: in *:"$directory":*) ;; *) echo "add $directory to your PATH" ;; esac
}

# Runs apt-get, and repeats it while another program has one of its locks, as cloud-init does on a new machine.
# DPkg::Lock::Timeout covers only dpkg's lock, not those of the package lists and the downloads.
patient_apt() {
    for _ in $(seq 120); do
        code=0
        LC_ALL=C apt-get "$@" </dev/null 2>"$work/errors" || code=$?
        grep -q '^E: Could not get lock' "$work/errors" || break
        echo "waiting for another package manager"
        sleep 5
    done
    cat "$work/errors" >&2
    return "$code"
}

install_node() {
    case $name in *-linux-*) ;; *) fail "a node needs Linux" "leave out --node to install only the command" ;; esac
    [ "$(id -u)" = 0 ] || fail "only root can install the package" "run this with sudo"
    if has apt-get; then
        download "$name.deb"
        # apt reads the file as a user of its own.
        chmod 755 "$work"
        # A new machine has no package lists. If one source fails, the others may have the dependencies.
        patient_apt update -q || true
        export DEBIAN_FRONTEND=noninteractive
        # The package only recommends nftables, and many server images leave out recommended packages.
        has nft || set -- nftables
        patient_apt install -y -q -o Dpkg::Options::=--force-confold "$work/$name.deb" "$@"
    elif has dnf; then
        download "$name.rpm"
        dnf install -y "$work/$name.rpm" nftables </dev/null || {
            dnf --quiet list containerd containerd.io </dev/null >/dev/null 2>&1 || fail "dnf finds no containerd" \
                "on RHEL, Rocky or AlmaLinux, run \`dnf config-manager --add-repo https://download.docker.com/linux/rhel/docker-ce.repo\`"
            exit 1
        }
    else
        fail "neither apt-get nor dnf is installed" "leave out --node, and run \`mill daemon\` from your init system"
    fi
    check_units
}

# A package counts as installed even if its units fail to start. Units that an administrator has disabled may stay down.
check_units() {
    if [ ! -d /run/systemd/system ]; then
        echo "systemd isn't running here, so Mill wasn't started"
        return
    fi
    for unit in mill-plane.service mill.service; do
        if systemctl --quiet is-enabled "$unit" && ! systemctl --quiet is-active "$unit"; then
            fail "the package is installed, but $unit isn't running" "see \`journalctl -u $unit\` and \`mill doctor\`"
        fi
    done
}

main() {
    name=mill-$(platform)
    draft=
    work=$(mktemp -d)
    trap 'rm -rf "$work" ${draft:+"$draft"}' EXIT
    trap 'exit 130' HUP INT TERM
    case $#:${1:-} in
        0:)
            if [ "$(id -u)" = 0 ]; then directory=/usr/local/bin; else directory=$HOME/.local/bin; fi
            install_client
            ;;
        2:--dir)
            directory=$2
            install_client
            ;;
        1:--node) install_node ;;
        1:-h | 1:--help) usage ;;
        *)
            usage >&2
            exit 2
            ;;
    esac
}

# Nothing runs before this line, so a script that was cut off does nothing.
main "$@"
