name: clusters
x-redis: &redis
  image: ${REGISTRY}/redis-server:debian
  entrypoint: redis-server
  working_dir: /tmp
  stop_signal: SIGKILL
x-rabbit: &rabbit
  image: ${REGISTRY}/rabbitmq-server:debian
  environment: {RABBITMQ_ERLANG_COOKIE: test, HOME: /var/lib/rabbitmq}
  stop_signal: SIGKILL
services:
  primary:
    <<: *redis
    command: --protected-mode no
  replica:
    <<: *redis
    command: --protected-mode no --replicaof primary 6379
  sentinel:
    <<: *redis
    command: [-c, "busybox cat /etc/sentinel.conf > sentinel.conf && exec redis-server sentinel.conf --sentinel"]
    entrypoint: /bin/busybox sh
    configs: [{source: sentinel, target: /etc/sentinel.conf}]
    depends_on: [primary, replica]
    deploy: {replicas: 3}
  shard:
    <<: *redis
    command: --protected-mode no --cluster-enabled yes
    deploy: {replicas: 3}
  rabbit1: {<<: *rabbit, hostname: rabbit1}
  rabbit2: {<<: *rabbit, hostname: rabbit2}
configs:
  sentinel:
    content: |
      sentinel resolve-hostnames yes
      sentinel monitor main primary 6379 2
      sentinel down-after-milliseconds main 1000
      sentinel failover-timeout main 3000
