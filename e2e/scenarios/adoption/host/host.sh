# shellcheck source=e2e/scenarios/adoption/functions.sh
. ./functions.sh

PSQL="/usr/local/pgsql/bin/psql -qAt -h db -U postgres"

# Each request writes its number to PostgreSQL, and to a volume that the proxy serves behind a login.
start_host() {
    build_web
    docker network create edge >/dev/null
    docker volume create receipts >/dev/null
    for project in shop proxy; do
        printf '.env\n*.override.yaml\npgdata\nhtpasswd\n' >$project/.gitignore
        git -C $project init --quiet
        git -C $project add .
        git -C $project -c user.name=test -c user.email=test@example.com commit --quiet --message first
    done
    echo 'clerk:{PLAIN}tulip' >proxy/conf/htpasswd
    echo TOKEN=first >shop/.env
    echo 'services: {web: {environment: {MODE: live}}}' >shop/compose.override.yaml
    install -d -o 101 -g 101 -m 700 shop/pgdata
    (cd shop && TAG=2 compose up -d --wait && compose exec -T db sh -c "$PSQL -c 'create table orders (number int)'")
    (cd proxy && compose up -d --wait)

    mount -t tmpfs tmpfs /var/spool
    mkdir -p /var/spool/cron/crontabs
    echo "0 2 * * * cd $PWD/shop && docker compose exec -T db /usr/local/pgsql/bin/pg_dump | gzip >../dump.gz" \
        >/var/spool/cron/crontabs/root
    send_orders
}

build_web() {
    mkdir image
    cat >image/order <<END
#!/bin/sh
echo \$QUERY_STRING >>/receipts/all && $PSQL -c "insert into orders values (\$QUERY_STRING)" && printf '\r\nok'
END
    chmod +x image/order
    cat >image/Dockerfile <<END
FROM $REGISTRY/busybox:debian AS busybox
FROM $REGISTRY/postgresql:debian
USER root
COPY --from=busybox /bin/busybox /busybox
COPY order /site/cgi-bin/
ENTRYPOINT ["/busybox", "httpd", "-f", "-h", "/site"]
END
    docker build --quiet --tag shop-web:2 image >/dev/null
}

# Prints the number of confirmed orders that the database and the receipts lack. The arguments are a Compose command.
lost_rows() {
    await_order || echo "the site is down"
    cp confirmed expected
    (cd shop && "$@" exec -T db sh -c "$PSQL -c 'table orders'") >rows
    curl -su clerk:tulip 10.77.0.1:8080/receipts/all >receipts
    echo "$(grep -cvxFf rows expected) $(grep -cvxFf receipts expected)"
}

# Runs Mill as a CI job does, in the directory $1.
from_ci() {
    (cd "$1" && shift && MILL_ADDR=https://10.77.0.2:4400 MILL_TOKEN=$(cat ~/token) engine "$@")
}
