# One server for your own domain: docs/operators/docker.md. This builds it, sets it up and starts it:
#
#   ALTHING_INIT="example.org --accept-terms" docker compose up -d
#
# ALTHING_INIT has the arguments of `althing init`, and is needed only the first time. Put your own changes into
# compose.override.yaml. To try a cluster of three nodes instead, see deploy/compose/compose.yaml.

x-hardened: &hardened
  read_only: true
  user: "10001:10001"
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Docker's default is a log without a limit.
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}}

x-althing: &althing
  <<: *hardened
  image: ${ALTHING_IMAGE:-althing:local}
  working_dir: /var/lib/althing
  environment:
    ALTHING_COMPOSE_SERVICE: althing
    ALTHING_BACKUP_DIR: /var/backups/althing
    # Published ports do not reach the container's loopback address. These two are published on the machine's.
    ALTHING__LISTEN__HTTP: 0.0.0.0:5280
    ALTHING__LISTEN__API: 0.0.0.0:5285
    ALTHING__API__ALLOW_PLAINTEXT: "true"
  volumes: ["config:/etc/althing", "data:/var/lib/althing", "backups:/var/backups/althing"]

services:
  # Writes the configuration if there is none, and exits. It also runs commands while the server is stopped.
  setup:
    <<: *althing
    build: {context: ., dockerfile: deploy/image/Dockerfile}
    command: init --if-missing --random-password ${ALTHING_INIT:-}

  althing:
    <<: *althing
    # `setup` builds the image.
    pull_policy: never
    restart: unless-stopped
    # Longer than the server needs to shut down cleanly.
    stop_grace_period: 60s
    # Lets a user without privileges listen on ports 80 and 443.
    sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
    # IPv4 only: Docker's proxy would give all IPv6 clients one address, and so one rate limit.
    ports:
      - 0.0.0.0:80:80        # the certificate authority
      - 0.0.0.0:443:443      # files, invitations, web chat
      - 0.0.0.0:5222:5222    # clients
      - 0.0.0.0:5223:5223
      - 0.0.0.0:5269:5269    # federation
      - 0.0.0.0:5270:5270
      - 0.0.0.0:7777:7777    # large files between clients
      - 127.0.0.1:5280:5280  # metrics
      - 127.0.0.1:5285:5285  # web console and HTTP API
    healthcheck:
      test: [CMD, althing, stats]
      interval: 10s
      timeout: 5s
      retries: 3
      # Migrating a large store can take hours. The first successful check ends this period.
      start_period: 12h
    depends_on:
      setup: {condition: service_completed_successfully}

  # Adds the relay to the server's configuration, writes coturn's for the machine's current addresses, and exits.
  calls-setup:
    <<: *althing
    profiles: [calls]
    pull_policy: never
    network_mode: host
    command: calls setup --coturn-config /etc/althing/calls/turnserver.conf ${ALTHING_CALLS:-}
    volumes: ["config:/etc/althing", "data:/var/lib/althing", "calls:/etc/althing/calls"]
    depends_on:
      althing: {condition: service_healthy}

  # It uses the host's network, because publishing its 16,384 relay ports would start a proxy process for each.
  coturn:
    <<: *hardened
    profiles: [calls]
    build: deploy/compose/coturn
    network_mode: host
    command: [-c, /etc/althing/calls/turnserver.conf, --pidfile=, --userdb=/tmp/turndb]
    restart: unless-stopped
    tmpfs: [/tmp]
    volumes: ["calls:/etc/althing/calls:ro"]
    depends_on:
      calls-setup: {condition: service_completed_successfully}

volumes:
  config: {}
  data: {}
  backups: {}
  calls: {}
