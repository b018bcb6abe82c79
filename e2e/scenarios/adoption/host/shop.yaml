services:
  web:
    image: shop-web:${TAG:-1}
    restart: always
    stop_signal: SIGKILL
    environment: {RELEASE: "${TAG:-1}"}
    volumes: ["receipts:/receipts"]
    networks: [default, edge]
    secrets: [token]
    depends_on: {db: {condition: service_healthy}}
  db:
    image: ${REGISTRY}/postgresql:debian
    restart: always
    stop_signal: SIGINT
    volumes: ["./pgdata:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, /usr/local/pgsql/bin/pg_isready], interval: 1s, retries: 60}
  backup:
    image: ${REGISTRY}/postgresql:debian
    profiles: [tools]
    command: [/usr/local/pgsql/bin/pg_dump, -h, db]
    depends_on: [db]

secrets:
  token: {environment: TOKEN}

networks:
  edge: {external: true}

volumes:
  receipts: {external: true}
