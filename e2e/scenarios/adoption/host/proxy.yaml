services:
  nginx:
    image: ${REGISTRY}/nginx-light:debian
    command: [-c, /conf/nginx.conf]
    restart: always
    ports: ["8080:80"]
    volumes: ["./conf:/conf:ro", "receipts:/receipts:ro"]
    networks: [edge]

networks:
  edge: {external: true}

volumes:
  receipts: {external: true}
