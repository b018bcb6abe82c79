x-wiki: &wiki
  image: ${REGISTRY}/mediawiki:${WIKI_VERSION}
  restart: always
  volumes: ["images:/var/lib/mediawiki/images"]
  depends_on:
    db: {condition: service_healthy}
    cache: {condition: service_started}

services:
  wiki:
    <<: *wiki
    ports: ["8080:80"]
    environment: [DB_PASSWORD]
    healthcheck: {test: [CMD, curl, -f, "http://localhost/mediawiki/api.php"], interval: 2s, retries: 30}
  jobs:
    <<: *wiki
    user: www-data
    init: true
    command: sh -c 'while php maintenance/runJobs.php; do sleep 1; done'
  db:
    image: ${REGISTRY}/mariadb:10.11
    restart: always
    environment:
      MARIADB_DATABASE: wiki
      MARIADB_USER: wiki
      MARIADB_PASSWORD: ${DB_PASSWORD:?}
    volumes: ["db_data:/var/lib/mysql"]
    healthcheck: {test: "mariadb-admin ping", interval: 2s, retries: 30}
  cache:
    image: ${REGISTRY}/memcached:1.6
    restart: always

volumes:
  db_data:
  images:
