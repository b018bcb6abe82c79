worker_app: synapse.app.generic_worker
worker_name: worker
worker_listeners:
  - {port: 8008, type: http, x_forwarded: true, resources: [{names: [client]}]}
