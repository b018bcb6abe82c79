# Prints facts about the machine, one KEY=VALUE per line. It changes nothing.
has() {
    command -v "$1" >/dev/null 2>&1
}

echo "system=$(uname -s)"
echo "architecture=$(uname -m)"
echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
echo "boot=$(cat /proc/sys/kernel/random/boot_id)"
[ ! -d /run/systemd/system ] || echo "systemd=yes"
[ ! -S /run/mill/mill.sock ] || echo "daemon=yes"
! has mill || mill version --help >/dev/null 2>&1 || echo "release=0.1"
! grep -qs '^[[:space:]]*advertise[[:space:]]' /etc/mill/node.kdl || echo "advertise=set"

if has apt-get; then
    echo "format=deb"
    ! grep -qs '^ID.*ubuntu' /etc/os-release || modprobe --dry-run --quiet drbd || echo "drbd=package"
    case $(dpkg-query --show --showformat '${db:Status-Status}' mill 2>/dev/null) in
    installed) echo "package=yes" ;;
    '' | not-installed | config-files) ;;
    *) echo "unfinished=yes" ;;
    esac
elif has dnf; then
    echo "format=rpm"
    ! rpm --quiet --query mill || echo "package=yes"
fi

if has ufw && ufw status | grep -q '^Status: active'; then
    echo "firewall=ufw"
    ufw show added | sed 's/^/rule=/'
elif has firewall-cmd && systemctl --quiet is-active firewalld; then
    echo "firewall=firewalld"
    {
        firewall-cmd --permanent --list-all
        firewall-cmd --permanent --zone=trusted --list-interfaces
    } | sed 's/^/rule=/'
fi
