# Installs the package on stdin, unless the machine has it. $1 is deb or rpm, and $2 its SHA-256.
# $3 says how much of DRBD to install: none, modules or metapackage.
# Prints `installed` or `unchanged`.
set -eu

fail() {
    echo "$1" >&2
    exit 1
}

is_installed() {
    dpkg-query --status "$1" 2>/dev/null | grep -q '^Status: .* ok installed$'
}

is_available() {
    apt-cache show "$1" 2>/dev/null | grep -qxF "Package: $1"
}

# A binary that can't start, or that refuses the machine's settings, would take the data plane down.
try_binary() {
    # The code 126 means that /var/tmp forbids programs.
    "$work/usr/bin/mill" --version || [ $? = 126 ] || fail "the package's binary doesn't run here; nothing was installed"
    ! MILL_SOCKET=$work/no-daemon "$work/usr/bin/mill" doctor 2>/dev/null | grep -iE '^fail +settings ' ||
        fail "Mill wouldn't start with /etc/mill/node.kdl; nothing was installed"
}

install_deb() {
    [ "$(dpkg-deb --field "$package" Package)" = mill ] || fail "the file isn't Mill's package"
    wanted=$(dpkg --print-architecture)
    [ "$(dpkg-deb --field "$package" Architecture)" = "$wanted" ] || fail "the package isn't for $wanted"
    dpkg-deb --fsys-tarfile "$package" | tar -x -C "$work" ./usr/bin/mill || fail "the package is damaged"
    export DEBIAN_FRONTEND=noninteractive
    try_binary
    if is_installed mill; then
        if cmp -s "$work/usr/bin/mill" /usr/bin/mill; then
            echo unchanged >"$work/result"
            return
        fi
        old=$(dpkg-query --show --showformat '${Version}' mill)
        new=$(dpkg-deb --field "$package" Version)
        dpkg --compare-versions "$new" ge "$old" ||
            fail "the machine has Mill $old, which is newer than $new; use a newer client or package"
        # An upgrade rarely needs the mirror.
        ! apt_install || return 0
    fi
    # This finishes an installation that a reboot has cut short. It fails while another one runs, for which apt waits.
    dpkg --configure --pending --force-confold || true
    # A new machine has no package lists. If one source fails, the others may have the dependencies.
    patient_apt update -q || true
    [ "$drbd" = none ] || install_drbd || true
    # The package only recommends nftables, and many server images leave out recommended packages.
    command -v nft >/dev/null || set -- nftables
    ! apt_install "$@" || return 0
    apt-cache show containerd containerd.io 2>/dev/null | grep -q . ||
        fail "apt finds no containerd: check the mirror, or add Docker's repository, https://docs.docker.com/engine/install/"
    return 1
}

# Ubuntu's kernels for virtual machines have DRBD, which mirrors need, in a further package. A deploy names the remedy if this fails.
install_drbd() {
    ! modprobe --dry-run --quiet drbd || return 0
    kernel=$(uname -r)
    is_available "linux-modules-extra-$kernel" || return 0
    set -- "linux-modules-extra-$kernel"
    # Without one of these metapackages, the next kernel would lack the module again.
    virtual=$(dpkg-query --show --showformat '${db:Status-Status} ${Package}\n' 'linux-image-virtual*' 2>/dev/null |
        sed -n 's/^installed linux-image-/linux-image-extra-/p')
    for name in $virtual "linux-modules-extra-${kernel#*-*-}"; do
        [ "$drbd" != metapackage ] || ! is_available "$name" || set -- "$@" "$name"
    done
    patient_apt install -y -q --no-remove --no-install-recommends "$@"
}

# `mill debug` and `mill compose top` need a static BusyBox. Its package would replace the one that the initramfs is made with,
# so Mill gets its own copy. Those commands name the remedy if this fails.
copy_busybox() {
    ! is_installed busybox-static && [ ! -e /usr/lib/mill/busybox ] || return 0
    cd "$work" && timeout 60 apt-get download -q busybox-static && dpkg-deb --extract busybox-static_*.deb busybox &&
        install -D "$(find busybox -type f -path '*bin/busybox')" /usr/lib/mill/busybox
}

# Runs apt-get, and repeats it while another program has one of its locks, as cloud-init does on a new machine.
# DPkg::Lock::Timeout covers only dpkg's lock, not those of the package lists and the downloads.
patient_apt() {
    for _ in $(seq 120); do
        code=0
        LC_ALL=C apt-get "$@" </dev/null 2>"$work/errors" || code=$?
        grep -q '^E: Could not get lock' "$work/errors" || break
        sleep 5
    done
    cat "$work/errors" >&2
    return "$code"
}

apt_install() {
    patient_apt install -y -q --reinstall --no-remove -o Dpkg::Options::=--force-confold "$package" "$@"
}

runs_installed_binary() {
    cmp -s "/proc/$(systemctl show --value --property MainPID "$1")/exe" /usr/bin/mill
}

install_rpm() {
    [ "$(rpm --query --package --queryformat '%{NAME}' "$package")" = mill ] || fail "the file isn't Mill's package"
    ! rpm2archive - <"$package" | tar -xz -C "$work" ./usr/bin/mill || try_binary
    if ! rpm --quiet --query mill; then
        ! dnf install -y "$package" nftables || return 0
        dnf --quiet list containerd containerd.io >/dev/null 2>&1 ||
            fail "dnf finds no containerd; on RHEL, Rocky or AlmaLinux, add Docker's repository:
dnf config-manager --add-repo https://download.docker.com/linux/rhel/docker-ce.repo"
        return 1
    elif rpm --verify --package --nosignature --nodeps --noconfig --nomtime "$package"; then
        echo unchanged >"$work/result"
    else
        # Unlike dnf, rpm refuses an older version.
        # The package has a checksum and no signature, which rpm 6 can demand. dnf doesn't for a local file.
        rpm --upgrade --nosignature --replacepkgs "$package"
    fi
}

drbd=$3
work=$(mktemp -d /var/tmp/mill.XXXXXX)
trap 'rm -rf "$work"' EXIT
# apt reads the file as a user of its own.
umask 022
chmod 755 "$work"
package=$work/mill.$1
cat >"$package" || fail "the package doesn't fit in /var/tmp"
[ "$(sha256sum <"$package")" = "$2  -" ] || fail "the upload is incomplete"

# The installation of an interrupted command may still be running.
exec 9>/run/mill-install.lock
flock --wait 900 9 || fail "another installation of Mill is still running"

# With its output in a file, the package manager finishes even if the connection is lost.
echo installed >"$work/result"
if ! ("install_$1") </dev/null >"$work/log" 2>&1 9>&-; then
    cat "$work/log" >&2
    exit 1
fi
[ "$1" != deb ] || (copy_busybox) </dev/null >/dev/null 2>&1 9>&- || true

for unit in mill-plane.service mill.service; do
    # The package's scripts may have been interrupted, or a policy-rc.d may have kept them from starting the unit.
    if ! runs_installed_binary "$unit"; then
        echo installed >"$work/result"
        systemctl reload-or-restart "$unit" >&2 || systemctl restart "$unit" >&2 || true
    fi
    systemctl --quiet is-active "$unit" || fail "the package is installed, but $unit isn't running"
done
cat "$work/result"
