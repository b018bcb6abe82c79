name: media
x-busybox: &busybox
  image: ${REGISTRY}/busybox:debian
  stop_signal: SIGKILL
  restart: always
services:
  vpn:
    image: ${REGISTRY}/apps:1
    command: sleeper
    restart: always
    ports: ["8080:8080"]
    deploy: {replicas: 2}
  web:
    image: ${REGISTRY}/hello:${VERSION}
    network_mode: service:vpn
    restart: always
    depends_on: [vpn]
    x-mill: {health: {path: /health, port: 8080, interval: 1s}}
  admin:
    <<: *busybox
    command: httpd -f -p 127.0.0.1:7000
    network_mode: service:vpn
  hub:
    <<: *busybox
    command: httpd -f -p 8123
    network_mode: host
    expose: ["8123"]
    x-mill: {node: $LAST}
  turn:
    image: ${REGISTRY}/apps:1
    command: udp-echo
    restart: always
    environment: {PORT: 20999}
    ports: ["10000-10999:20000-20999/udp", "10.77.0.2:53:20999/udp"]
    x-mill: {node: $LAST}
  alone:
    <<: *busybox
    command: httpd -f -p 7000
    network_mode: none
