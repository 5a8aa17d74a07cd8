# Three nodes of one cluster on one machine, to try it out. Everything on one machine fails together: for
# service that lasts, use three machines, or k8s/. To install a single server, see docs/operators/docker.md.
#
#   deploy/image/build                                           # the image althing:dev
#   export COMPOSE_FILE=deploy/compose/compose.yaml
#   docker compose up -d                                         # or docker-compose
#   docker compose exec althing-0 althing user add alice@localhost
#   docker cp "$(docker compose ps -q althing-0):/etc/althing/tls/ca.pem" .   # what clients have to trust
#
# Clients log in to any of the three: 127.0.0.1, ports 5222, 5322 and 5422 (STARTTLS), domain `localhost`.
# The first node also serves uploaded files, and the web chat at https://localhost:5281/chat/.
# calls.yaml adds a relay for audio and video calls.
# `down` stops in order, `down -v` forgets accounts and certificates too. Certificates lie in volumes that all
# three share, with the keys of their CAs: fine to try it out, not for service.
#
# No `version`: docker-compose from 1.27 on and `docker compose` read it. No limit on open files is set: a
# limit above what the machine allows keeps the container from starting.

x-node: &node
  image: ${ALTHING_IMAGE:-althing:dev}
  restart: unless-stopped
  # Longer than the node needs to stop in order.
  stop_grace_period: 60s
  read_only: true
  user: "10001:10001"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [cluster]
  # The node serves and knows the leaders of both groups.
  healthcheck:
    test: [CMD, althing, cluster, status]
    interval: 10s
    timeout: 5s
    retries: 3
    # Opening or copying a large store can take hours. The first successful check ends this period.
    start_period: 12h
  depends_on:
    certs: {condition: service_completed_successfully}
    cluster-certs: {condition: service_completed_successfully}

x-hardened: &hardened
  image: ${ALTHING_IMAGE:-althing:dev}
  read_only: true
  user: "10001:10001"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  network_mode: none

services:
  # These two make what is missing and end. For real domains mount certificates of your own instead.
  certs:
    <<: *hardened
    command: [cert, dev, --dir, /etc/althing/tls, --domain, localhost]
    volumes: ["tls:/etc/althing/tls"]

  cluster-certs:
    <<: *hardened
    command: [cert, cluster, --dir, /etc/althing/cluster, --name, althing-0, --name, althing-1, --name, althing-2]
    volumes: ["cluster-tls:/etc/althing/cluster"]

  althing-0:
    <<: *node
    hostname: althing-0
    environment:
      ALTHING__NODE__NAME: althing-0
      ALTHING__CLUSTER__CERTIFICATE: /etc/althing/cluster/althing-0.pem
      ALTHING__CLUSTER__KEY: /etc/althing/cluster/althing-0.key
    ports: ["127.0.0.1:5222:5222", "127.0.0.1:5223:5223", "127.0.0.1:5269:5269", "127.0.0.1:5270:5270", "127.0.0.1:5280:5280", "127.0.0.1:5281:5281"]
    volumes:
      - "./althing.toml:/etc/althing/althing.toml:ro"
      - "tls:/etc/althing/tls:ro"
      - "cluster-tls:/etc/althing/cluster:ro"
      - "data-0:/var/lib/althing"

  althing-1:
    <<: *node
    hostname: althing-1
    environment:
      ALTHING__NODE__NAME: althing-1
      ALTHING__CLUSTER__CERTIFICATE: /etc/althing/cluster/althing-1.pem
      ALTHING__CLUSTER__KEY: /etc/althing/cluster/althing-1.key
    ports: ["127.0.0.1:5322:5222", "127.0.0.1:5323:5223", "127.0.0.1:5369:5269", "127.0.0.1:5370:5270", "127.0.0.1:5380:5280"]
    volumes:
      - "./althing.toml:/etc/althing/althing.toml:ro"
      - "tls:/etc/althing/tls:ro"
      - "cluster-tls:/etc/althing/cluster:ro"
      - "data-1:/var/lib/althing"

  althing-2:
    <<: *node
    hostname: althing-2
    environment:
      ALTHING__NODE__NAME: althing-2
      ALTHING__CLUSTER__CERTIFICATE: /etc/althing/cluster/althing-2.pem
      ALTHING__CLUSTER__KEY: /etc/althing/cluster/althing-2.key
    ports: ["127.0.0.1:5422:5222", "127.0.0.1:5423:5223", "127.0.0.1:5469:5269", "127.0.0.1:5470:5270", "127.0.0.1:5480:5280"]
    volumes:
      - "./althing.toml:/etc/althing/althing.toml:ro"
      - "tls:/etc/althing/tls:ro"
      - "cluster-tls:/etc/althing/cluster:ro"
      - "data-2:/var/lib/althing"

networks:
  cluster: {}

volumes:
  tls: {}
  cluster-tls: {}
  data-0: {}
  data-1: {}
  data-2: {}
