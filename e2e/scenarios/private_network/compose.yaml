name: shop
services:
  proxy:
    image: ${REGISTRY}/nginx-light:debian
    ports: ["80:80", "443:443", "8080:80"]
    networks: [front]
    volumes: [./site:/etc/nginx/sites-enabled:ro]
    depends_on: [api]
    x-mill: {node: $LAST}
  api:
    image: ${REGISTRY}/hello:${VERSION}
    expose: ["8080"]
    networks:
      front: {aliases: [api.example.com]}
      back:
    deploy: {replicas: 2}
    x-mill: {route: {api.test: {https: "off"}}, health: {path: /health, interval: 1s}}
  cache:
    image: ${REGISTRY}/redis-server:open
    hostname: keeper
    networks: [back]
    x-mill: {node: $LAST}
  echo:
    image: ${REGISTRY}/apps:1
    command: udp-echo
    ports: ["5300:8080/udp"]
    x-mill: {node: $LAST}
  client:
    image: ${REGISTRY}/busybox:debian
    command: httpd -f -p 7000
    stop_signal: SIGKILL
    networks: [front]
    cap_add: [NET_ADMIN]
    sysctls: {net.core.somaxconn: 777, net.ipv4.conf.eth0.rp_filter: 2}
    healthcheck: {test: "netstat -ltn | grep -q :7000", interval: 1s}
    x-mill: {node: node-1}
  worker:
    image: ${REGISTRY}/busybox:debian
    command: sleep inf
    stop_signal: SIGKILL
    networks: [back]
    x-mill: {node: node-1}
  alone:
    image: ${REGISTRY}/busybox:debian
    command: sleep inf
    stop_signal: SIGKILL
    network_mode: none
networks:
  front:
  back: {internal: true}
