x-base: &base
  image: ${REGISTRY}/busybox:debian
  stop_signal: SIGKILL
  command: [sleep, inf]

services:
  app:
    <<: *base
    environment: ["RELEASE=${RELEASE:-1}"]
    volumes:
      - ./data:/data
      - ./more:/more
      - ./missing:/missing
      - ./app.db:/app.db
      - ./users:/users:rw
      - ./conf:/conf:ro
      - ./cache:/conf/cache
      - kept:/kept
  reader:
    <<: *base
    volumes: ["./data/uploads:/uploads:ro", "./large:/large:ro"]

volumes:
  kept: {external: true, name: kept_data}
