x-base: &base
  image: ${REGISTRY}/busybox:debian
  stop_signal: SIGKILL
  entrypoint: [sh, -c]
x-peer: &peer
  <<: *base
  command: ["httpd -f -p 80 -h /etc"]
  healthcheck:
    test: for peer in peer1 peer2 peer3; do wget -qO- http://$$peer/hosts >/dev/null || exit 1; done
    interval: 1s
    retries: 30

services:
  slow:
    <<: *base
    command: ["echo migrating; sleep 38; mkdir -p /www; echo slow >/www/index.html; httpd -f -p 80 -h /www"]
    ports: ["8101:80"]
    healthcheck: {test: "wget -qO- http://127.0.0.1/", interval: 1s, retries: 3}
  peer1: *peer
  peer2: *peer
  peer3: *peer
  db:
    <<: *base
    command: ["sleep inf | nc -l -p 9 >/schema"]
    healthcheck: {test: "test -s /schema", interval: 1s, retries: 30}
  setup:
    <<: *base
    command: ["until echo tables | nc db 9; do sleep 1; done"]
    depends_on: [db]
  app:
    <<: *base
    command: ["sleep inf"]
    depends_on: {db: {condition: service_healthy}}
  late-db:
    <<: *base
    command: ["sleep 20; httpd -f -p 80 -h /etc"]
  impatient:
    <<: *base
    command: ["wget -qO- http://late-db/hosts >/dev/null || exit 1; mkdir -p /www; echo impatient >/www/index.html; httpd -f -p 80 -h /www"]
    ports: ["8102:80"]
    restart: always
  no-curl:
    <<: *base
    command: ["mkdir -p /www; echo no-curl >/www/index.html; httpd -f -p 80 -h /www"]
    ports: ["8103:80"]
    healthcheck: {test: [CMD, curl, localhost], interval: 1s}
  two-ports:
    <<: *base
    command: ["mkdir -p /www; echo two-ports >/www/index.html; httpd -f -p $${PORT:-3000} -h /www"]
    ports: ["8125:2525", "8104:3000"]
  server:
    <<: *base
    command: ["sleep inf"]
    restart: "no"
  once:
    <<: *base
    command: ["echo run; exit 3"]
    restart: "no"
  twice:
    <<: *base
    command: ["echo run; exit 4"]
    restart: on-failure:1
  needs-curl:
    <<: *base
    command: ["sleep inf"]
    depends_on: {no-curl: {condition: service_healthy}}
    profiles: [later]
