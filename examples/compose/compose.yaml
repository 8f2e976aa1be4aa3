# Three servers that run pods, each in a container. docs/start/local-cluster.md says how to use them.
name: kontiki

x-server: &server
  image: kontiki-node:${IMAGE_TAG:?set it to the version of the image that you have loaded}
  privileged: true
  restart: unless-stopped

# These servers read the token from the volume of the first one.
x-joining: &joining
  <<: *server
  command: [server, --join, "https://server-1:6443", --token-file, /first/lib/kontiki/server/join-token]
  depends_on:
    server-1: {condition: service_healthy}

services:
  server-1:
    <<: *server
    hostname: server-1
    ports: ["127.0.0.1:6443:6443", "127.0.0.1:8080:80"]
    volumes: ["server-1:/var", "/lib/modules:/lib/modules:ro"]
    # The others must not wait for its API: after a restart, that needs one of them.
    healthcheck:
      test: [CMD, test, -s, /var/lib/kontiki/server/join-token]
      interval: 5s
      start_period: 2m

  server-2:
    <<: *joining
    hostname: server-2
    volumes: ["server-2:/var", "server-1:/first:ro", "/lib/modules:/lib/modules:ro"]

  server-3:
    <<: *joining
    hostname: server-3
    volumes: ["server-3:/var", "server-1:/first:ro", "/lib/modules:/lib/modules:ro"]

volumes:
  server-1:
  server-2:
  server-3:
