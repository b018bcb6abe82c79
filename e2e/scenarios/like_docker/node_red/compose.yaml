services:
  node-red:
    image: ${REGISTRY}/node-red:${NODE_RED_VERSION}
    restart: unless-stopped
    ports: ["1880:1880"]
    volumes: ["./data:/data", "./public:/public:ro"]
    depends_on: [mosquitto, influxdb]
    healthcheck: {test: "curl -fs localhost:1880", interval: 2s, start_period: 1m}
  mosquitto:
    image: ${REGISTRY}/mosquitto:2.0
    restart: unless-stopped
    ports: ["1883:1883"]
    volumes:
      - ./mosquitto.conf:/etc/mosquitto/mosquitto.conf
      - ./passwords:/etc/mosquitto/passwords:rw
      - mosquitto:/var/lib/mosquitto
  influxdb:
    image: ${REGISTRY}/influxdb:1.6
    restart: unless-stopped
    volumes: ["influxdb:/var/lib/influxdb"]
    healthcheck: {test: "influx -execute 'show databases'", interval: 2s, retries: 30}
  sensor:
    image: ${REGISTRY}/mosquitto:2.0
    profiles: [tools]
    entrypoint: mosquitto_pub -h mosquitto -u sensor -P battery-staple -q 1 -t room/temperature

volumes:
  influxdb:
  mosquitto:
