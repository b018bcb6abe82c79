x-synapse: &synapse
  image: ${REGISTRY}/synapse:${SYNAPSE_VERSION}
  restart: unless-stopped
  volumes: ["./data:/data", "./config:/config:ro"]
  networks: [backend]
  healthcheck: {test: [CMD, curl, -fs, "http://localhost:8008/health"], interval: 2s, start_period: 2m}

services:
  synapse:
    <<: *synapse
    command: synapse_homeserver -c /data/homeserver.yaml -c /config/shared.yaml -c /config/main.yaml
    depends_on:
      db: {condition: service_healthy}
      redis: {condition: service_started}
  worker:
    <<: *synapse
    command: synapse_worker -c /data/homeserver.yaml -c /config/shared.yaml -c /config/worker.yaml
    depends_on:
      synapse: {condition: service_healthy}
  db:
    image: ${REGISTRY}/postgres:${POSTGRES_VERSION}
    restart: unless-stopped
    environment: {POSTGRES_USER: synapse, POSTGRES_PASSWORD_FILE: /run/secrets/db_password}
    secrets: [db_password]
    shm_size: 128m
    volumes: ["db:/var/lib/postgresql/data"]
    networks: [backend]
    healthcheck: {test: "pg_isready -h localhost -U synapse", interval: 2s, retries: 30}
  redis:
    image: ${REGISTRY}/redis-server:open
    restart: unless-stopped
    networks: [backend]
  proxy:
    image: ${REGISTRY}/nginx-light:debian
    restart: unless-stopped
    ports: ["8008:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    networks: [default, backend]
    depends_on: [synapse, worker]
  outsider:
    image: ${REGISTRY}/postgres:${POSTGRES_VERSION}
    entrypoint: bash
    profiles: [probe]

networks:
  backend: {internal: true}

secrets:
  db_password: {file: ./db_password}

volumes:
  db:
