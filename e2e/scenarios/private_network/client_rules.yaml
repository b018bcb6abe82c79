name: office
services:
  mail:
    image: ${REGISTRY}/postfix:debian
    ports: ["25:25"]
    # No mail leaves the test.
    networks: [closed]
    stop_signal: SIGKILL
    x-mill: {node: $LAST}
  db:
    image: ${REGISTRY}/mariadb-server-core:debian
    command: [--user=root, --socket=/run/mysqld.sock, --init-file=/etc/init.sql, --innodb-log-file-size=4M]
    configs: [{source: users, target: /etc/init.sql}]
    ports: ["3306:3306"]
    # MariaDB counts the errors of a client once it has a name for it.
    extra_hosts: ["monitor:10.77.0.254"]
    networks: [closed]
    stop_signal: SIGKILL
    x-mill: {node: $LAST}
  app:
    image: ${REGISTRY}/mariadb-server-core:debian
    entrypoint: [/bin/sleep, inf]
    networks: [closed]
    stop_signal: SIGKILL
    x-mill: {node: node-1}
networks:
  closed: {internal: true}
configs:
  users:
    content: |
      CREATE USER app@'%';
