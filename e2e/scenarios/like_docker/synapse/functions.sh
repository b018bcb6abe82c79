field() { grep -o "\"$1\": *\"[^\"]*" | cut -d '"' -f 4; }
matrix() { path=$1; shift; curl -fsS -H "Authorization: Bearer $(cat token)" "localhost:8008/_matrix/$path" "$@"; }
say() { matrix "client/v3/rooms/$(cat room)/send/m.room.message/$1" -X PUT -d "{\"msgtype\": \"m.text\", \"body\": \"$1\"}" >/dev/null; }
messages() { matrix "client/v3/sync?timeout=0&nonce=$$" | field body; }
download() { matrix "client/v1/media/download/$(cut -d / -f 3- upload)"; }
version() { curl -fsS localhost:8008/_synapse/admin/v1/server_version | field server_version; }
PROBE='timeout 3 bash -c "</dev/tcp/${0%:*}/${0#*:}" 2>/dev/null && echo reached || echo isolated'
