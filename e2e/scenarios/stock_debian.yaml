name: shop
x-shell: &shell
  image: ${REGISTRY}/busybox:debian
  command: httpd -f -p 80 -h /etc
  stop_signal: SIGKILL
services:
  on-bookworm:
    <<: *shell
    ports: ["80:80"]
    volumes: ["/mnt:/m:rslave"]
    x-mill: {node: bookworm}
  on-trixie:
    <<: *shell
    volumes: ["/mnt:/m:rslave"]
    x-mill: {node: trixie}
  mounter:
    <<: *shell
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor=unconfined"]
    volumes: ["/media:/m:rshared"]
    x-mill: {node: trixie}
  db:
    image: ${REGISTRY}/redis-server:open
    command: [--protected-mode, "no", --appendonly, "yes", --appendfsync, always, --dir, /data, --unixsocket, /data/socket]
    mem_reservation: 200M
    volumes: ["data:/data"]
    x-mill: {node: bookworm}
volumes:
  data:
