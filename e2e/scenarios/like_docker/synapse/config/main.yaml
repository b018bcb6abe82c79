listeners:
  - {port: 8008, type: http, x_forwarded: true, resources: [{names: [client]}]}
  - {port: 9093, type: http, resources: [{names: [replication]}]}
