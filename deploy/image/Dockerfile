# The image: one static binary, the certificate authorities and some empty folders. There are two ways to build it:
#
#   docker build --file deploy/image/Dockerfile .    compiles in a container, as compose.yaml does
#   deploy/image/build                               skips the first stage, and takes a binary from this machine
FROM docker.io/library/rust:1.100-bookworm AS compile

# `dist` gives a somewhat faster server, but needs much more time and memory to build.
ARG PROFILE=release
# The number of compilers. By default, it is derived from the available memory.
ARG CARGO_BUILD_JOBS
COPY . /source
RUN IMAGE_TOOL=none /source/deploy/image/build && mv /source/target/image /image && rm -rf /source/target

FROM scratch

# A number, not a name, so that Kubernetes can see that it is not root.
USER 10001:10001

# Folders that the user owns: volumes that are mounted there for the first time take this from the image.
COPY --from=compile --chown=10001:10001 /image/rootfs/ /
COPY --from=compile /image/althing /usr/bin/althing
# For the requests of the server itself: to buckets with uploaded files or backups, and those of `althing check`.
COPY --from=compile /image/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt

ENV ALTHING_CONFIG=/etc/althing/althing.toml PATH=/usr/bin
# Imports, restores and plug-in tests need scratch space, and only the data directory is always writable.
ENV TMPDIR=/var/lib/althing
VOLUME /var/lib/althing
# ACME, the web, clients, federation, other nodes, metrics and probes, the API, and the file transfer proxy.
EXPOSE 80 443 5222 5223 5269 5270 5275 5280 5285 7777

# The process is the first of its container. It catches SIGTERM itself and ends in order.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/althing"]
CMD ["run"]
