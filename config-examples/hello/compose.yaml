# The application of `cargo demo`: two replicas of a web server at http://hello.localhost.
name: hello
services:
  web:
    image: 127.0.0.1:5000/hello:v1
    ports: ["80:8080"]
    deploy:
      replicas: 2
    x-mill:
      route: hello.localhost
      health: {path: /health, interval: 2s}
