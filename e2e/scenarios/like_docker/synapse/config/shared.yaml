database:
  name: psycopg2
  args: {host: db, dbname: synapse, user: synapse, password: correct-horse}
redis: {enabled: true, host: redis}
instance_map:
  main: {host: synapse, port: 9093}
log_config: null
trusted_key_servers: []
federation_domain_whitelist: []
