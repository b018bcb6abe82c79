name: shop
services:
  web:
    image: ${REGISTRY}/busybox:debian
    command: httpd -f -p 80 -h /uploads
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
  db-data:
  cache-data:
