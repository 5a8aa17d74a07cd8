# The XMPP domain: example.org for alice@example.org. Required.
domain: ""
# Additional domains.
extraDomains: []
# Domains from `domain` and `extraDomains` to isolate from all other domains and servers.
isolatedDomains: []

# For kind or minikube: the three pods can share a node and have low resource requests, and the Service needs no load balancer.
singleNode: false

# Set this if pods have no IPv4 addresses.
ipv6Only: false

# The pods' user and group ID. `null` lets the platform assign it, as OpenShift requires.
userId: 10001

# The initial pod count, which is also the minimum until the first upgrade. Afterwards, use `kubectl scale` or `autoscaling`.
initialPods: 3

# For clusters of more than six pods: a second StatefulSet, RELEASE-althing-clients, whose pods take all clients and never become
# replicas of the store. They have the same settings as the other pods. It needs an image newer than 0.9.0.
clientPods:
  # Adds the pods. Before you turn it off again, turn off `active`, and scale them to 0.
  # Do the same before a `helm rollback` to a revision without them, and do not add them with an automatic rollback.
  enabled: false
  # Points the Services and the autoscaler at them, and restarts the other pods. Set it in a second upgrade, once they are ready.
  active: false
  # The initial pod count: at least 3. Sessions move to these pods even before `active`, so they must carry the whole load.
  # Helm starts at least as many as the first StatefulSet has. With Argo CD, 0 stops the pods.
  initialPods: 3
  # Their volumes hold only the node's identity and uploads in transit, and are deleted with the StatefulSet.
  volumeSize: 5Gi

# `make image` builds althing:dev.
image:
  repository: althing
  tag: dev
  # sha256:..., to pin the image.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces RELEASE-althing in all names. Node names are derived from it, so it cannot be changed later.
fullnameOverride: ""

# Additional althing.toml keys, by section: docs/reference/config.md. They override the chart's settings.
# A change triggers a rolling restart. Example: { xmpp: { admins: [alice@example.org] } }
config: {}
# Secrets to mount as /etc/althing/secrets/SECRET/KEY, for keys such as `secret_file` and `events.webhook_ca`.
extraSecrets: []
# Additional environment variables for the servers and jobs.
extraEnv: []
# Additional volumes and mounts for the servers and jobs.
extraVolumes: []
extraVolumeMounts: []
# Additional containers for the server pods. Sidecars start before the server and stop after it. One with a startupProbe or
# postStart hook does so only with `restartPolicy: Always`, because its start must then not wait for the server.
sidecars: []
initContainers: []
# Labels for all objects and pods, except the data volumes.
commonLabels: {}
# Annotations for all Jobs, and for their pods.
jobAnnotations: {}
jobPodAnnotations: {}

# The service account for all pods. It needs no permissions.
serviceAccount:
  create: true
  # Empty: RELEASE-althing.
  name: ""
  annotations: {}

# The client-facing certificate. Without a Secret or an issuer, the chart generates a self-signed one for testing.
tls:
  # A Secret with tls.crt and tls.key.
  existingSecret: ""
  certManager:
    # The name of a cert-manager issuer.
    issuer: ""
    kind: ClusterIssuer
  # The servers order their own certificates, and the Service gets port 80. It needs `config.acme.accept_terms`.
  acme: false

# Connections to other XMPP servers: docs/operators/federation.md. Adds ports 5269 and 5270 to the Service, adds the
# names conference.DOMAIN and pubsub.DOMAIN to the certificate, and allows egress to public addresses. Set other keys in `config.federation`.
federation:
  enabled: true

# The CA for mutual TLS between nodes. The chart generates it once, and keeps it after an uninstall.
clusterCA:
  # Your own Secret. With `helm template` and Argo CD, the chart generates no Secrets.
  existingSecret: ""
  certificateKey: ca.pem
  privateKeyKey: ca.key

# Lets the jobs (helm test, backup, restore, plug-ins) administer the nodes on port 5276, with a certificate from the cluster CA.
remoteAdmin: true

# Keeps the data in your PostgreSQL database instead of the volumes: docs/operators/postgresql.md. The pods still need their volumes.
# An upgrade cannot switch the storage backend: restore a backup into a new installation.
postgresql:
  # postgresql://USER@HOST/DATABASE, without the password. Several hosts: USER@HOST-1,HOST-2.
  url: ""
  # Or a Secret with the URL, which may contain the password. The pods read it when they start.
  urlSecret: { name: "", key: uri }
  # A Secret with the password. A change needs no restart.
  passwordSecret: { name: "", key: password }
  # A Secret with the database's CA certificate. If set, the pods require TLS and verify the host name.
  caSecret: { name: "", key: ca.crt }
  # Set this if a failover keeps the database's synchronously replicated disk, so that read replicas cause no durability warning.
  replicatedDisk: false
  # The NetworkPolicy opens this port, and those in `url`. If the database is behind a Service, use its target port.
  port: 5432

# Each pod's data volume. Kubernetes does not allow changing these values later.
persistence:
  # Users x messages per user per day x archive.retention_days x 0.5 KB, plus uploads, plus 7Gi. 20Gi holds a year for 3,000 users
  # who send 20 messages a day. With PostgreSQL, the database needs 1.6 KB per message instead: set config.health.database_gib.
  size: 20Gi
  # Empty: the default class.
  storageClass: ""

# Empty: 1 CPU and 2Gi of memory, or less with `singleNode`. Set no CPU limit: a throttled node misses heartbeats.
# If you set resources, set config.limits.connections to 10,000 per GiB, and config.storage.cache_mib to a quarter of the memory.
resources: {}

# `required`: each pod needs its own Kubernetes node, and stays Pending without one.
# `preferred`: pods share a node if necessary. Losing that node can then break quorum.
antiAffinity: required
# For the server pods. A podAntiAffinity here overrides `antiAffinity`. For `clientPods`, the label
# `app.kubernetes.io/component: server` here and in the next value stands for those pods.
affinity: {}
# Empty: the servers are spread across zones if possible.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For the server pods.
podAnnotations: {}
# For the servers and jobs.
podLabels: {}

# How long a terminating pod keeps serving while the load balancer takes it out of rotation.
# `null`: until it has had no new connection for 10 s, but at most 30 s; with `singleNode`, 2 s.
drainDelaySeconds: null
# How long it then waits until it can stop without breaking quorum. After that, it stops anyway.
drainTimeoutSeconds: 900
# The longest time that copying or opening the store may take. It extends the drain while a replica is making progress, and the
# startup probe. `null`: 30 minutes for the drain, which suits a store of up to 50 GB, and 12 hours for the startup probe;
# with PostgreSQL, 0. It adds to the pods' grace period, so read "How a pod stops" in k8s/README.md before you raise it.
copyTimeoutSeconds: null

podDisruptionBudget:
  enabled: true

# A HorizontalPodAutoscaler. It needs the metrics server.
autoscaling:
  enabled: false
  # At least the replica count, which is 3 unless you raise it with `althing cluster replicas`.
  minPods: 3
  maxPods: 9
  # Target utilization, as a percentage of the CPU request. It is the average of the scaled set: see "Autoscaling" in k8s/README.md.
  cpuPercent: 70
  # Also add pods when they average this percentage of their connection limit; 60 is a good value. It needs a custom metrics
  # adapter, such as prometheus-adapter. 0: ignore connections.
  connectionsPercent: 0
  # autoscaling/v2 metrics to use instead of CPU.
  metrics: []
  # Set this if your own autoscaler, such as KEDA, scales the StatefulSet. Otherwise the chart adds one that enforces the minimum.
  external: false

# The Service for clients: ports 5222, 5223 and 5281. With `federation`, also 5269 and 5270 for remote servers.
service:
  # Empty: LoadBalancer, or ClusterIP with `singleNode`.
  type: ""
  annotations: {}
  labels: {}
  # The address that your DNS records point to. Some providers take it from an annotation instead.
  loadBalancerIP: ""
  loadBalancerClass: ""
  # `Local` preserves client IP addresses, if the load balancer does.
  externalTrafficPolicy: Local
  # `ClientIP` returns a phone to the pod that has its session, if the load balancer supports it.
  sessionAffinity: ""
  loadBalancerSourceRanges: []
  # Fixed node ports for xmpp-client, xmpps-client, xmpp-web, xmpp-server, xmpps-server, acme and proxy65. Example: { xmpp-client: 30222 }
  nodePorts: {}
  # For NodePort: tell clients the node ports. Set it unless your load balancer forwards the standard ports to them.
  advertiseNodePorts: false

proxyProtocol:
  # The load balancer's source networks. Every connection from them must start with a PROXY header.
  trustedNetworks: []

# Serve the web chat and its library at /chat/: docs/operators/web-chat.md.
webChat: false
# Also route / through the Ingress or HTTPRoute, so that the bare host leads to the chat. Leave it off if a website shares the host.
webChatAtRoot: false

# WebSocket, BOSH, host-meta, uploads, invitations, plug-in routes, single sign-on and the web chat on port 443.
ingress:
  enabled: false
  className: ""
  # Empty: the domain.
  host: ""
  # Empty: the certificate from `tls`.
  tlsSecret: ""
  # The controller must allow 100 MiB request bodies and idle WebSockets.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: 100m
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
  # The networks of the controller's or Gateway's pods. Their X-Forwarded headers are trusted.
  trustedProxies: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, "fc00::/7"]

# The same through the Gateway API. The Gateway terminates TLS.
httpRoute:
  enabled: false
  # Example: [{ name: public, namespace: gateways, sectionName: https }]
  parentRefs: []
  # The first one appears in links. Empty: `ingress.host` or the domain.
  hostnames: []
  annotations: {}
  # 0s disables the Gateway's timeout, which would cut BOSH and uploads. Empty: for a Gateway that does not support the field.
  requestTimeout: 0s

console:
  # Publishes the web console at https://HOST/console, through `ingress` or `httpRoute`. It needs `networkPolicy.ingressNamespace`.
  # Empty: only `kubectl port-forward` reaches it.
  host: ""

# Port 5347 of the cluster-internal Service RELEASE-althing-components, for the gateways and bots in `config.components.external`.
components:
  enabled: false

# The file transfer proxy: docs/operators/upload.md. The first pod relays, behind the Service RELEASE-althing-proxy65.
proxy65:
  # The DNS name that you point to that Service. Empty: no proxy.
  host: ""
  annotations: {}

# The HTTP API for applications: docs/developers/api.md. It is exposed by the cluster-internal Service RELEASE-althing-api.
api:
  enabled: false
  # Port 5285 without TLS instead of port 5286, for a cluster whose service mesh encrypts the traffic.
  plaintext: false

# Uploaded files are stored on the pods' volumes, unless you set a bucket: docs/operators/upload.md.
upload:
  bucket:
    # https://BUCKET.HOST or https://HOST/BUCKET
    url: ""
    region: us-east-1
    # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    existingSecret: ""

# Scheduled backups: to the bucket if it has a URL, otherwise to a volume.
backup:
  enabled: false
  # The servers write each minute's changes to `bucket`. This replaces the CronJob, so `enabled`, `schedule` and `timeoutSeconds`
  # have no effect. It needs an image of 0.8.0 or later.
  continuous: false
  # In UTC.
  schedule: "0 3 * * *"
  # The number of backups, or of days with `continuous`.
  keep: 7
  # A backup that takes longer is stopped, so that a hung one cannot block all later ones.
  timeoutSeconds: 172800
  # Public keys from age-keygen to encrypt to.
  recipients: []
  volume:
    size: 50Gi
    storageClass: ""
    # Your own claim. The chart's default claim is kept after an uninstall.
    existingClaim: ""
  bucket:
    # s3://BUCKET/PREFIX
    url: ""
    # Empty: Amazon S3.
    endpoint: ""
    region: us-east-1
    # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty: the service account's role.
    existingSecret: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

restore:
  # The name of a backup in the volume or bucket of `backup`. `helm install` restores it, and the pods serve nobody until then;
  # `helm upgrade` never does.
  from: ""
  # The same for continuous backups: `latest`, or a time such as "2030-01-31T14:05+01:00". `from` is then empty, or names one chain.
  at: ""
  # Password changes, revocations, removals and bans after `at` stay in force. This undoes them too.
  oldAccess: false
  # After a break-in: the accounts whose password has changed since `at` get none.
  voidPasswords: false
  # For an encrypted backup: a Secret with the private key as backup.key.
  identitySecret: ""
  # For `helm template`: adds a Job that only verifies that backup and its key, before you delete the volumes. See k8s/README.md.
  check: false

# Plug-ins by name, which jobs install after each `helm install` and `helm upgrade`: k8s/README.md. Each has `source` (the JavaScript),
# `sourceConfigMap` (the `name` and `key` of a ConfigMap with it) or `bundled` (a name). Optional: `settings`, `secrets` (the `name`
# and `key` of a Secret for each), `domains`, and `adopt` (existing accounts to hand to its bots).
plugins: {}

networkPolicy:
  enabled: true
  # The namespace that may scrape the metrics.
  monitoringNamespace: monitoring
  # The namespace of the Ingress controller or Gateway. Empty: all namespaces.
  ingressNamespace: ""
  # The pods that may call the API or connect as components, in NetworkPolicy `from` syntax. Empty: all pods in the release's namespace.
  apiClients: []
  # Additional rules. The ports of buckets, PostgreSQL and the services in `config` are already allowed.
  extraIngress: []
  extraEgress: []

# PodMonitor, PrometheusRule and the dashboard. They need the Prometheus operator.
monitoring:
  enabled: false
  # The labels that your Prometheus uses to select PodMonitors and rules.
  labels: {}
  interval: 15s
  # The URL of your copy of deploy/alerts/README.md, for the alerts' runbook links.
  runbookUrl: https://example.invalid/althing/deploy/alerts/README.html
  # The labels that Grafana uses to discover dashboards.
  dashboardLabels:
    grafana_dashboard: "1"
