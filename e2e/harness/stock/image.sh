#!/bin/sh
# Builds a Debian server as a provider would: $1 is the directory, $2 the release, and $3 names further packages.
# Mill's dependencies aren't installed. They are in an apt repository on the disk, because the server reaches no mirror.
set -eu
root=$1/root

packages=linux-image-cloud-amd64,systemd,systemd-sysv,systemd-resolved,udev,dbus,apparmor,openssh-server
# Recommended packages are apt's default, but not mmdebstrap's. The kernel brings BusyBox that way.
mmdebstrap --variant=minbase --quiet --skip=cleanup/apt/lists --aptopt='APT::Install-Recommends "true"' \
    --include="$packages,iproute2,e2fsprogs,ca-certificates,$3" "$2" "$root"
rm "$root/etc/apt/apt.conf.d/99mmdebstrap"

mkdir -p "$root/srv/apt/partial"
# systemd-resolved has made the file a link to its own, which exists only while it runs.
mkdir -p "$root/run/systemd/resolve"
cp /etc/resolv.conf "$root/run/systemd/resolve/stub-resolv.conf"
cp /etc/hosts "$root/etc/hosts"
chroot "$root" apt-get install --download-only --yes --quiet=2 -o Dir::Cache::archives=/srv/apt containerd runc nftables bash-completion
chroot "$root" sh -c 'cd /srv/apt && apt-get download --quiet=2 busybox-static'
(cd "$root/srv/apt" && dpkg-scanpackages . >Packages)
rm -rf "$root"/var/lib/apt/lists/* "$root"/etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/apt ./' >"$root/etc/apt/sources.list"

# Each server gets its own.
rm -f "$root/etc/hostname" "$root/etc/hosts"
: >"$root/etc/machine-id"
echo '/dev/vda / ext4 defaults 0 1' >"$root/etc/fstab"
chroot "$root" systemctl --quiet enable systemd-networkd

cp "$root"/boot/vmlinuz-* "$1/kernel"
cp "$root"/boot/initrd.img-* "$1/initrd"
