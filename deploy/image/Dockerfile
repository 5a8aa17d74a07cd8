# The runtime image: one static binary, the certificate authorities and four empty folders. `deploy/image/build`
# makes the context. No stage compiles: the binary in the image is the one that was tested.
FROM scratch

# A number, not a name, so that Kubernetes can see that it is not root.
USER 10001:10001

# Folders that the user owns: volumes that are mounted there for the first time take this from the image.
COPY --chown=10001:10001 rootfs/ /
COPY althing /usr/bin/althing
# For the requests of the server itself: to buckets with uploaded files or backups, and those of `althing check`.
COPY ca-certificates.crt /etc/ssl/certs/ca-certificates.crt

ENV ALTHING_CONFIG=/etc/althing/althing.toml PATH=/usr/bin
VOLUME /var/lib/althing
# STARTTLS, direct TLS, other nodes, metrics and probes.
EXPOSE 5222 5223 5269 5270 5275 5280

# The process is the first of its container. It catches SIGTERM itself and ends in order.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/althing"]
CMD ["run"]
