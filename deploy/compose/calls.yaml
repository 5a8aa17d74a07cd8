# Adds coturn to compose.yaml, for audio and video calls: docs/operators/calls.md.
#
#   export COMPOSE_FILE=deploy/compose/compose.yaml:deploy/compose/calls.yaml
#   export CALLS_HOST=turn.example.org    # the DNS name or IP address at which clients reach this machine
#   docker compose up -d
#
# Unlike the nodes, coturn listens on all addresses of the machine. It uses the host's network, because publishing its
# 16,384 relay ports would start a proxy process for each.

x-services: &services
  ALTHING__SERVICES__EXTERNAL: >-
    [{type = "stun", host = "${CALLS_HOST:?set it to the name or address of this machine}", port = 3478, transport = "udp"},
    {type = "turn", host = "${CALLS_HOST}", port = 3478, transport = "udp", secret_file = "/etc/althing/calls/turn.secret"},
    {type = "turn", host = "${CALLS_HOST}", port = 3478, transport = "tcp", secret_file = "/etc/althing/calls/turn.secret"}]

x-calls-node: &node
  environment: *services
  volumes: ["calls:/etc/althing/calls:ro"]
  depends_on:
    calls-setup: {condition: service_completed_successfully}

x-on-host: &on-host
  read_only: true
  user: "10001:10001"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  network_mode: host

services:
  # Generates the secret once, writes coturn's configuration for the machine's current addresses, and exits.
  calls-setup:
    <<: *on-host
    image: ${ALTHING_IMAGE:-althing:dev}
    command: [calls, setup, --coturn-config, /etc/althing/calls/turnserver.conf]
    environment: *services
    volumes: ["./althing.toml:/etc/althing/althing.toml:ro", "calls:/etc/althing/calls"]

  coturn:
    <<: *on-host
    build: coturn
    command: [-c, /etc/althing/calls/turnserver.conf, --pidfile=, --userdb=/tmp/turndb]
    restart: unless-stopped
    tmpfs: [/tmp]
    volumes: ["calls:/etc/althing/calls:ro"]
    depends_on:
      calls-setup: {condition: service_completed_successfully}

  althing-0: *node
  althing-1: *node
  althing-2: *node

volumes:
  calls: {}
