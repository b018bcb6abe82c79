# Each key that has an effect, once.
name: My_Shop
services:
  web:
    image: registry.example.com/web:v1
    entrypoint: ""
    command: serve --home $$HOME --password ${DB_PASSWORD}
    container_name: front
    hostname: shop.example.com
    user: "1000:1000"
    working_dir: /srv
    environment:
      DATABASE_URL: postgres://app:${DB_PASSWORD}@app_db/shop
      TEMPLATE: $${name}
    ports: ["443:8443", "80:8080", "127.0.0.1:9000:9000", "53:53/udp", "7000"]
    expose: ["8080", "6000-6001"]
    volumes: ["./nginx.conf:/etc/nginx.conf:ro", "./site:/www:ro", "./uploads:/uploads", /uploads/cache, /var/tmp]
    tmpfs: ["/run:size=8m"]
    secrets: [api_key, {source: shared, target: /etc/key, uid: "33", mode: 0400}]
    configs: [motd, {source: script, target: /start, mode: 0555}]
    links: ["app_db:database"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    extra_hosts: ["host.docker.internal:host-gateway"]
    stop_signal: SIGQUIT
    stop_grace_period: 1m30s
    cap_drop: [ALL]
    cap_add: [CAP_NET_BIND_SERVICE]
    security_opt: ["no-new-privileges:true"]
    deploy:
      replicas: 2
      resources: {limits: {cpus: "0.5", memory: 512M, pids: 100}, reservations: {memory: 64m}}
      placement:
        constraints: [node.labels.zone == a, node.labels.disk != hdd, node.role != worker, node.hostname != Node-9]
        preferences: [{spread: node.labels.rack}]
        max_replicas_per_node: 2
      update_config: {parallelism: 2}
  app_db:
    image: postgres:17
    restart: unless-stopped
    env_file: db.env
    volumes: ["db_data:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready], interval: 5s, retries: 10, start_period: 2m}
    shm_size: 256mb
    ulimits: {nofile: {soft: 1024, hard: 4096}, memlock: -1}
    sysctls: [kernel.shmmax=1024]
    storage_opt: {size: 1G}
    group_add: [999]
  migrate:
    image: registry.example.com/web:v1
    command: [migrate]
    read_only: true
    cpu_quota: 25000
  render:
    image: render
    init: true
    tty: true
    devices: [/dev/dri]
    deploy: {mode: global, resources: {reservations: {devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]}}}
  admin:
    image: admin
    ports: ["80:3000"]
    healthcheck: {test: curl localhost || exit 1}
    x-mill:
      route: {admin.example.com: {path: /admin, compress: true}}
      health: {path: /up, on-failure: no-traffic}
      env: {NODE: "$${node.name}"}
      replicas: ${ADMINS:-3}
      allow: {from: [web, render]}
      node: node-2
  report:
    image: report
    x-mill: {schedule: {"30 4 * * *": {time-zone: Europe/Berlin}}}
volumes:
  db_data: {x-mill: {size: 2G}}
secrets:
  api_key: {file: ./api.key}
  shared: {external: true, name: tls.key}
configs:
  motd: {file: ./nginx.conf}
  script: {content: "#!/bin/sh\nexec serve\n"}
