#!/bin/sh
# Pushes this machine's Buildah to the registry $1 as `buildah:1`. That registry also stands in for Docker Hub.
set -eu
registry=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

mkdir -p root/etc/containers root/var/tmp
for program in /usr/bin/buildah /usr/bin/flock /usr/bin/df; do
    { echo "$program"; ldd "$program" | grep -o '/[^ ]*'; } | xargs cp --parents --dereference --target-directory root
done
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >root/etc/containers/policy.json
for prefix in "$registry" docker.io docker.io/library; do
    printf '[[registry]]\nprefix = "%s"\nlocation = "%s"\ninsecure = true\n' "$prefix" "$registry"
done >root/etc/containers/registries.conf

skopeo --insecure-policy copy --quiet --src-tls-verify=false "docker://$registry/busybox:debian" oci:layout:builder
umoci insert --image layout:builder root /
skopeo --insecure-policy copy --quiet --dest-tls-verify=false oci:layout:builder "docker://$registry/buildah:1"
