# Debian's coturn, for the Compose files.
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends coturn && rm -rf /var/lib/apt/lists/*
ENTRYPOINT ["turnserver"]
