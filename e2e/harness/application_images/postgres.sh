set -e
export PGDATA=/var/lib/postgresql/data
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
as_postgres="setpriv --reuid postgres --regid postgres --init-groups"
install -d -o postgres -m 700 "$PGDATA"
install -d -o postgres /run/postgresql
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    install -o postgres -m 600 "$POSTGRES_PASSWORD_FILE" /tmp/password
    $as_postgres initdb --username "$POSTGRES_USER" --pwfile /tmp/password --auth trust --encoding UTF8 --locale C
    rm /tmp/password
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    echo "CREATE DATABASE $POSTGRES_USER" | $as_postgres postgres --single postgres
fi
exec $as_postgres postgres -c listen_addresses='*'
