x-base: &base
  image: ${REGISTRY}/busybox:debian
  stop_signal: SIGKILL
  command: [sleep, inf]

services:
  process:
    <<: *base
    user: "12:34"
    group_add: ["56"]
    working_dir: /etc
    hostname: box
    init: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    ulimits: {nofile: {soft: 1000, hard: 2000}}
    sysctls: {net.core.somaxconn: 777, kernel.msgmax: 9000}
    extra_hosts: ["legacy:10.1.2.3"]
    env_file: many.env
    environment: {V1: overridden, EMPTY: ""}
    labels: {ignored: "yes"}
  unset-user:
    <<: *base
    user: "${NO_UID:-}:${NO_GID:-}"
    profiles: ["", extra]
  files:
    <<: *base
    read_only: true
    shm_size: 8m
    tmpfs: ["/scratch:size=2m,mode=700,uid=12", /tmp]
    volumes:
      - data:/one
      - data:/two:ro
      - {type: tmpfs, target: /one/cache, tmpfs: {size: 1048576}}
      - ./conf:/conf:ro
    secrets: [token]
  borrower:
    <<: *base
    configs: [{source: motd, target: /motd}]
    volumes_from: ["shell:ro"]
  shell:
    <<: *base
    command: [sh]
    stdin_open: true
    volumes: ["data:/one"]
  terminal:
    <<: *base
    command: [sh, -c, "test -t 1 && touch /has-tty; sleep inf"]
    tty: true
  monitor:
    <<: *base
    command: [sh, -c, "sleep 86401 & sleep inf"]
    pid: host
    ipc: host
  front:
    <<: *base
    container_name: frontend
    links: ["back:api"]
    networks: {default: {aliases: [www]}, inner: {}}
  back:
    <<: *base
    command: [httpd, -f, -p, "80", -h, /etc]
    networks: [inner]
  sidecar:
    <<: *base
    network_mode: service:back
  offline:
    <<: *base
    network_mode: none
  graceful:
    <<: *base
    command: [sh, -c, "trap 'echo got USR1; exit 9' USR1; while :; do sleep 0.1; done"]
    stop_signal: SIGUSR1
  hooked:
    <<: *base
    user: "12"
    volumes: ["./notes.txt:/notes"]
    post_start:
      - {command: "sh -c 'echo $$(id -u) $$PWD $${A} >/started'", user: root, working_dir: /etc, environment: [A=1]}
    pre_stop:
      - command: [sh, -c, "echo stopping as $$(id -u) >>/notes"]
  pinned:
    image: ${REGISTRY}/moving:tag
    pull_policy: missing
    entrypoint: [sh, -c, "while :; do sleep 1; done"]
    stop_signal: SIGKILL
  following:
    image: ${REGISTRY}/moving:other
    pull_policy: always
    entrypoint: [sh, -c, "while :; do sleep 1; done"]
    stop_signal: SIGKILL

networks:
  inner: {internal: true}
volumes:
  data:
    driver_opts: {type: "${NO_TYPE:-}", o: "${NO_OPTIONS:-}", device: "${NO_DEVICE:-}"}
configs:
  motd: {content: welcome}
secrets:
  token: {file: token.txt}
