export DOCKER_HOST=unix:///run/docker.sock

# Each request writes its number to a named volume, an anonymous volume and a bind mount.
start_project() {
    printf 'DB_PASSWORD=tulip-1234\nMODE=live\n' >.env
    mkdir image uploads
    printf '#!/bin/sh\necho $QUERY_STRING | tee -a /orders/all /cache/all >>/uploads/all\nprintf "\\r\\nok"\n' >image/order
    chmod +x image/order
    printf 'FROM %s/busybox:debian\nCOPY order /site/cgi-bin/\nVOLUME /cache\n' "$REGISTRY" >image/Dockerfile
    docker build --quiet --tag only-on-this-server image >/dev/null
    compose up -d --wait
    send_orders
}

send_orders() {
    touch confirmed
    for number in $(seq 9999); do
        [ "$(curl -sm 2 "10.77.0.1:8080/cgi-bin/order?$number")" = ok ] && echo "$number"
        sleep 0.05
    done >confirmed 2>/dev/null &
    await_order
}

await_order() {
    before=$(wc -l <confirmed)
    timeout 30 sh -c "until [ \$(wc -l <confirmed) -gt $before ]; do sleep 0.1; done"
}

# Prints the number of confirmed orders that each place lacks. The arguments run a command in web.
lost_orders() {
    await_order || echo "the site is down"
    cp confirmed expected
    for file in /orders/all /cache/all /uploads/all; do
        "$@" cat $file >found
        grep -cvxFf found expected
    done | xargs
}

docker_state() {
    docker inspect --format '{{.State.Running}} {{.HostConfig.RestartPolicy.Name}}' $(docker ps --all --quiet) | uniq
}

# Sends the signal $1 to an adoption when it prints $2. Further arguments are its own.
interrupt_at() {
    signal=$1 step=$2
    shift 2
    : >log
    engine adopt --yes "$@" >log 2>&1 &
    timeout 60 sh -c "until grep -q '$step' log; do sleep 0.01; done" || cat log
    kill -s "$signal" $!
    wait $!
}
