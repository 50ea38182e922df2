# Three nodes that find each other by host name. From the root of the repository:
#
#   docker compose -f scripts/deploy/compose.yaml up -d
#   docker compose -f scripts/deploy/compose.yaml exec node-1 starling --connect node-1:7400 --tls /tls/client status
#
# The host reaches node N at 127.0.0.1:740N (HTTP and QUIC) and 127.0.0.1:909N (Kafka's protocol). HTTP and Kafka's protocol
# ask for no password, neither there nor on the containers' network: see docs/security.md before you let others in.
#
# The volume `tls` has the authority's key, and only the service `certificates` mounts it. That service hands each node its own files.
# To revoke a certificate:
#
#   docker compose -f scripts/deploy/compose.yaml run --rm --entrypoint starling certificates cert revoke --ca /tls/ca /tls/NAME/client.pem
#   docker compose -f scripts/deploy/compose.yaml run --rm certificates
#
# Data and certificates stay in volumes until `down --volumes`. On several machines, give each node its own part of this file, the
# addresses that the machines have, and a certificate from one authority.
x-node: &node
  image: starling
  build: { context: ../.., dockerfile: scripts/deploy/Containerfile }
  restart: on-failure
  depends_on: { certificates: { condition: service_completed_successfully } }
  environment: &environment
    STARLING_CLUSTER__NAME: compose
    STARLING_CLUSTER__MEMBERS: 1@node-1:7400@a,2@node-2:7400@b,3@node-3:7400@c
    # Published ports do not arrive over a container's loopback interface.
    STARLING_HTTP__LISTEN: 0.0.0.0:7400
    STARLING_HTTP__DATA: everyone
    STARLING_KAFKA__LISTEN: 0.0.0.0:9092
    STARLING_KAFKA__OPEN_TO_EVERYONE: "true"

services:
  certificates:
    image: starling
    build: { context: ../.., dockerfile: scripts/deploy/Containerfile }
    # New volumes belong to root.
    user: root
    volumes: [ tls:/tls, tls-client:/out/client, tls-1:/out/node-1, tls-2:/out/node-2, tls-3:/out/node-3 ]
    entrypoint: [ sh, -ec ]
    command:
      - |
        [ -f /tls/ca/ca.pem ] || starling cert ca --dir /tls/ca
        [ -f /tls/client/client.pem ] || starling cert client --ca /tls/ca --name compose --dir /tls/client
        for id in 1 2 3; do
          [ -f /tls/node-$$id/node.pem ] || starling cert node --ca /tls/ca --id $$id --dir /tls/node-$$id
        done
        for name in client node-1 node-2 node-3; do
          cp /tls/$$name/*.pem /tls/$$name/*.key /out/$$name
          [ ! -f /tls/ca/revoked.pem ] || cp /tls/ca/revoked.pem /out/$$name
          chown -R starling /out/$$name
        done

  node-1:
    <<: *node
    environment: { <<: *environment, STARLING_NODE__ID: 1, STARLING_TLS__DIR: /tls/node-1, STARLING_KAFKA__ADVERTISE: "127.0.0.1:9091" }
    volumes: [ "tls-1:/tls/node-1:ro", "tls-client:/tls/client:ro", data-1:/data ]
    ports: [ "127.0.0.1:7401:7400/udp", "127.0.0.1:7401:7400/tcp", "127.0.0.1:9091:9092" ]
  node-2:
    <<: *node
    environment: { <<: *environment, STARLING_NODE__ID: 2, STARLING_TLS__DIR: /tls/node-2, STARLING_KAFKA__ADVERTISE: "127.0.0.1:9092" }
    volumes: [ "tls-2:/tls/node-2:ro", "tls-client:/tls/client:ro", data-2:/data ]
    ports: [ "127.0.0.1:7402:7400/udp", "127.0.0.1:7402:7400/tcp", "127.0.0.1:9092:9092" ]
  node-3:
    <<: *node
    environment: { <<: *environment, STARLING_NODE__ID: 3, STARLING_TLS__DIR: /tls/node-3, STARLING_KAFKA__ADVERTISE: "127.0.0.1:9093" }
    volumes: [ "tls-3:/tls/node-3:ro", "tls-client:/tls/client:ro", data-3:/data ]
    ports: [ "127.0.0.1:7403:7400/udp", "127.0.0.1:7403:7400/tcp", "127.0.0.1:9093:9092" ]

volumes: { tls: , tls-client: , tls-1: , tls-2: , tls-3: , data-1: , data-2: , data-3: }
