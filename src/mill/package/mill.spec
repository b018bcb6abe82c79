# The rpm package has the files of the Debian package. `cargo xtask dist` defines mill_version and mill_files.

# The binary is built and stripped already, perhaps for another architecture.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: mill
Version: %{mill_version}
Release: 1
Summary: Runs containers on one to fifty machines
License: Apache-2.0
Requires: ca-certificates, e2fsprogs, systemd, util-linux
Requires: (containerd or containerd.io)
Requires: (runc or containerd.io)
Recommends: nftables

%description
Mill is a container orchestrator for teams that have outgrown Docker Compose
and don't want to run Kubernetes.

%install
cp -a '%{mill_files}/.' '%{buildroot}'
mv '%{buildroot}/usr/share/zsh/vendor-completions' '%{buildroot}/usr/share/zsh/site-functions'

# An upgrade replaces the two processes one after the other, so that one of them always holds the containers' output.
%post
if [ "$1" = 1 ]; then
    systemctl --quiet enable mill-plane.service mill.service || :
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" = 1 ]; then
        systemctl start mill-plane.service mill.service
    else
        systemctl try-reload-or-restart mill-plane.service || systemctl try-restart mill-plane.service
        systemctl try-restart mill.service
    fi || echo "mill: a unit didn't start; see 'systemctl status mill mill-plane' and 'mill doctor'" >&2
fi

%preun
if [ "$1" = 0 ]; then
    systemctl --quiet disable mill.service mill-plane.service || :
    if [ -d /run/systemd/system ]; then
        systemctl stop mill.service || :
        systemctl stop mill-plane.service || :
    fi
    echo "mill: containers keep running, and the node's data stays in /var/lib/mill"
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi

%files
%dir /etc/mill
%config(noreplace) /etc/mill/node.kdl
%config(noreplace) /etc/needrestart/restart.d/mill-plane.service
/usr/bin/mill
/usr/lib/systemd/system/mill*.service
/usr/lib/systemd/system/system.slice.d/10-mill.conf
/usr/share/bash-completion/completions/mill
/usr/share/fish/vendor_completions.d/mill.fish
/usr/share/zsh/site-functions/_mill
/usr/share/mill
%doc /usr/share/doc/mill
%doc /usr/share/man/man1/mill*
