#!/bin/sh
# Runs in a builder's container. Clients of other versions call these commands, so they must stay compatible.
#
#   serve                  the main process
#   attach                 keeps the builder alive until this command ends
#   wait                   returns when no other builder uses the cache
#   put NAME               saves standard input as /mill/run/NAME
#   build ARGUMENT...      runs `buildah build`
#   config IMAGE           prints the image's config
#   export IMAGE HEX...    exports all layers except those with these diff IDs, and prints the manifest
#
# Build arguments arrive as variables, so the script's own have a prefix.
set -eu

# It deletes files and kills every process that it can see, so it must have the container to itself.
if ! tr '\0' ' ' </proc/1/cmdline | grep -q 'sh /mill/builder\.sh serve $'; then
    echo "builder.sh runs only in the container of a builder, which \`mill up\` starts" >&2
    exit 2
fi

mill_cache=/mill/cache
mill_run=/mill/run

# Room for about ten large base images. A fuller disk is needed for the services' data.
mill_cache_kib_max=$((10 * 1024 * 1024))
mill_disk_percent_max=90

# Tenths of a second in which the client must attach.
mill_attach_ticks=300

run_buildah() {
    BUILDAH_ISOLATION=chroot TMPDIR=$mill_cache/data/tmp \
        buildah --root $mill_cache/data/store --runroot $mill_run/store --storage-driver overlay "$@"
}

# Short image names mean Docker Hub, as they do in Docker.
configure_registries() {
    mkdir -p /etc/containers/registries.conf.d
    rm -f /etc/containers/registries.conf.d/*shortnames.conf
    echo 'unqualified-search-registries = ["docker.io"]' >/etc/containers/registries.conf.d/zz-mill.conf
}

empty_cache() {
    rm -rf $mill_cache/removed
    if [ -e $mill_cache/data ]; then mv $mill_cache/data $mill_cache/removed; fi
    rm -rf $mill_cache/removed
}

clean_up() {
    kill -9 -1 2>/dev/null || true
    rm -rf $mill_cache/export
    run_buildah rm --all >/dev/null || empty_cache
    mill_percent=$(df --output=pcent $mill_cache | tr -dc 0-9)
    if [ "$(du -sk $mill_cache | cut -f1)" -gt $mill_cache_kib_max ] || [ "$mill_percent" -ge $mill_disk_percent_max ]; then
        echo "emptying the build cache, because it is too large or the disk is nearly full"
        empty_cache
    fi
}

serve() {
    trap 'exit 143' TERM
    configure_registries
    until [ -s $mill_run/client ]; do
        if [ $((mill_attach_ticks -= 1)) = 0 ]; then exit; fi
        sleep 0.1
    done

    exec 9>$mill_cache/lock
    flock 9
    # Buildah doesn't sync its layers, so they may be incomplete after a reboot.
    mill_boot=$(cat /proc/sys/kernel/random/boot_id)
    if [ "$(cat $mill_cache/boot 2>/dev/null)" != "$mill_boot" ]; then empty_cache; fi
    echo "$mill_boot" >$mill_cache/boot
    mkdir -p $mill_cache/data/tmp
    touch $mill_run/ready

    read -r mill_client <$mill_run/client
    while [ -e "/proc/$mill_client" ]; do sleep 0.2; done
    clean_up
}

# Buildah skips a layer if the layout has a file with its diff ID.
export_layers() {
    mill_image=$1
    shift
    rm -rf $mill_cache/export
    mkdir -p $mill_cache/export/blobs/sha256
    cd $mill_cache/export/blobs/sha256
    for mill_layer; do echo >"$mill_layer"; done
    run_buildah push --quiet --digestfile $mill_run/digest "$mill_image" oci:$mill_cache/export >&2
    cat "$(cut -d: -f2 $mill_run/digest)"
}

mill_command=$1
shift
case $mill_command in
    serve) serve ;;
    attach) echo $$ >$mill_run/client && exec cat ;;
    wait) until [ -e $mill_run/ready ]; do sleep 0.05; done ;;
    put) umask 077 && cat >"$mill_run/$1" ;;
    build) run_buildah build --ignorefile /dev/null "$@" >&2 ;;
    config) run_buildah inspect --type image --format '{{.Config}}' "$1" ;;
    export) export_layers "$@" ;;
    *) echo "unknown command: $mill_command" >&2 && exit 2 ;;
esac
