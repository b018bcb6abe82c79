name: shop
services:
  web:
    image: ${REGISTRY}/busybox:debian
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin
        cat >/www/cgi-bin/note <<'END'
        #!/bin/sh
        ask() { (echo "$$1"; sleep 1) | nc cache 6379 | tail -1 | tr -d '\r'; }
        printf 'Content-Type: text/plain\r\n\r\n'
        if [ -n "$$QUERY_STRING" ]; then
          echo "$$QUERY_STRING" >/uploads/note && sync /uploads/note /uploads || exit
          ask "set note $$QUERY_STRING"
        fi
        echo "upload=$$(cat /uploads/note) cache=$$(ask 'get note')"
        END
        chmod +x /www/cgi-bin/note
        exec httpd -f -p 80 -h /www
    stop_signal: SIGKILL
    ports: ["80:80"]
    volumes: ["uploads:/uploads"]
    depends_on: [db, cache]
  db:
    image: ${REGISTRY}/postgresql:debian
    stop_signal: SIGINT
    ports: ["5432:5432"]
    volumes: ["db-data:/var/lib/postgresql"]
  cache:
    image: ${REGISTRY}/redis-server:open
    command: [--protected-mode, "no", --appendonly, "yes", --appendfsync, always, --dir, /data]
    volumes: ["cache-data:/data"]
volumes:
  uploads:
  db-data: {x-mill: {size: 256M}}
  cache-data: {x-mill: {size: 32M}}
