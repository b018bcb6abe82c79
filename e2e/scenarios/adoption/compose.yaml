x-base: &base
  restart: always
  stop_signal: SIGKILL

services:
  web:
    <<: *base
    image: only-on-this-server
    command: [sh, -c, "until [ -e /installed -o ! -e /uploads/install ]; do sleep 1; done; httpd -f -h /site"]
    healthcheck: {test: "true", interval: 1s}
    env_file: .env
    ports: ["8080:80"]
    volumes: ["order_data:/orders", "./uploads:/uploads"]
    depends_on: [worker]
  worker:
    <<: *base
    image: ${REGISTRY}/busybox:debian
    command: [sleep, inf]
    environment: {DB_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["./uploads:/uploads"]
    healthcheck: {test: "test ! -e /uploads/broken", interval: 1s, retries: 4}

volumes:
  order_data:
