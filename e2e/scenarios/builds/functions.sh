export STORAGE_DRIVER=vfs BUILDAH_ISOLATION=chroot CONTAINERS_REGISTRIES_CONF=$PWD/registries.conf

create_project() {
    printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' "$REGISTRY" >registries.conf
    mkdir app public
    head -c 3M /dev/urandom >app/library
    head -c 3M /dev/urandom >public/video
    echo 1 | tee app/version >public/version
    echo tulip-1234 | tee token >app/key.pem
    echo '*.pe[m]' >app/.dockerignore
    cat >app/Dockerfile <<END
FROM $REGISTRY/busybox:debian
ARG GREETING
RUN --mount=type=secret,id=token echo \$GREETING \$(wc -c </run/secrets/token) >/built && chown 999 /built && rm /bin/vi
RUN cat /proc/sys/kernel/random/uuid >/cached
COPY . /app
HEALTHCHECK --interval=1s CMD touch /checked
CMD ["sleep", "inf"]
END
}

# Deploys, and prints its warnings and the number of uploads above 1 MB.
up() {
    "$@" up --yes >log 2>&1 || cat log
    grep 'warning.*delta' log
    echo "large uploads: $(grep -c 'sent  *[0-9.]* MB' log)"
}

# Runs Mill with no builder in its PATH.
without_builder() {
    mkdir -p programs
    ln -sf "$(command -v env)" "$(command -v engine)" programs
    PATH=$PWD/programs engine "$@"
}
