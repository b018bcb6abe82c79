x-base: &base
  image: ${REGISTRY}/busybox:debian

services:
  app_db:
    <<: *base
    command: [sh, -c, "trap 'sleep 2; echo flushed >/data/state; exit' TERM; echo running >/data/state; while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    healthcheck: {test: "test -e /data/state", interval: 1s}
    volumes: ["db_data:/data"]
  web:
    <<: *base
    command: [sh, -c, "trap 'echo reloaded' HUP; trap exit TERM; echo hello; httpd -p 80 -h /etc; while :; do sleep 0.1; done"]
    environment: {GREETING: "${GREETING:-hello}"}
    ports: ["8080:80"]
    depends_on: {app_db: {condition: service_healthy}}
  worker:
    image: ${REGISTRY}/worker:stable
    command: [sleep, inf]
    stop_signal: SIGKILL
  tests:
    <<: *base
    command: [sh, -c, "echo 1 failure | tee /report; exit 7"]
    profiles: [test]

volumes:
  db_data:
