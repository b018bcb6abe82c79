name: shop
services:
  web:
    build:
      context: app
      args: {GREETING: hello}
      secrets: [token]
    volumes: ["./public:/public:ro"]
    stop_signal: SIGKILL
secrets:
  token: {file: ./token}
