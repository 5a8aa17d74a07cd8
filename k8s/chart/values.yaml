# The domain of the accounts: example.org for alice@example.org. Required.
domain: ""
# Further domains.
extraDomains: []
# Those of `domain` and `extraDomains` that are cut off from all other domains and servers.
isolatedDomains: []

# For kind or minikube: the three pods may share a node and request little, and the Service needs no load balancer.
singleNode: false

# For a cluster whose pods have no IPv4 addresses.
ipv6Only: false

# The user and group of the pods. `null` leaves the choice to the platform, as OpenShift requires.
userId: 10001

# The number of pods of a new installation, and their minimum until the first upgrade. Afterwards, use `kubectl scale` or `autoscaling`.
initialPods: 3

# `make image` builds althing:dev.
image:
  repository: althing
  tag: dev
  # sha256:..., to pin the content of the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces RELEASE-althing in all names. The nodes know each other by name, so it cannot be changed later.
fullnameOverride: ""

# Further keys of althing.toml, by section: docs/reference/config.md. They win over those that the chart sets.
# A change restarts the pods one at a time. Example: { xmpp: { admins: [alice@example.org] } }
config: {}
# Secrets whose keys become the files /etc/althing/secrets/SECRET/KEY, for keys such as `secret_file` and `events.webhook_ca`.
extraSecrets: []
# Further environment variables of the servers and jobs.
extraEnv: []
# Further volumes of the servers and jobs, and their mounts.
extraVolumes: []
extraVolumeMounts: []

# The account of all pods. It needs no permissions.
serviceAccount:
  create: true
  # Empty: RELEASE-althing.
  name: ""
  annotations: {}

# The certificate for clients. Without a Secret or an issuer, the chart makes a self-signed one for a trial.
tls:
  # A Secret with tls.crt and tls.key.
  existingSecret: ""
  certManager:
    # The name of an issuer of cert-manager.
    issuer: ""
    kind: ClusterIssuer

# Connections to other XMPP servers: docs/operators/federation.md. The Service gets the ports 5269 and 5270, the certificate gets the
# names conference.DOMAIN and pubsub.DOMAIN, and the pods may connect to public addresses. Further keys go to `config.federation`.
federation:
  enabled: true

# The CA with which the nodes authenticate each other. The chart makes it once, and keeps it after an uninstall.
clusterCA:
  # Your own Secret. With `helm template` and Argo CD, the chart makes no Secrets.
  existingSecret: ""
  certificateKey: ca.pem
  privateKeyKey: ca.key

# Lets the jobs (helm test, backup, restore) administer the nodes on port 5276, with a certificate of the cluster's CA.
remoteAdmin: true

# Keeps the data in your PostgreSQL database instead of the volumes: docs/operators/postgresql.md. The pods still need their volumes.
# An installation cannot change its store by an upgrade: restore a backup into a new one.
postgresql:
  # postgresql://USER@HOST/DATABASE, without the password. Several hosts: USER@HOST-1,HOST-2.
  url: ""
  # Or a Secret with the URL, which may contain the password. The pods read it when they start.
  urlSecret: { name: "", key: uri }
  # A Secret with the password. A change needs no restart.
  passwordSecret: { name: "", key: password }
  # A Secret with the CA of the database's certificate. With it, the pods require TLS and check the host name.
  caSecret: { name: "", key: ca.crt }
  # The NetworkPolicy opens this port, and those in `url`. Behind a Service, it is the port of the database's pods.
  port: 5432

# The volume of each pod. Kubernetes does not allow changing these values later.
persistence:
  size: 20Gi
  # Empty: the default class.
  storageClass: ""

# Empty: 1 CPU and 2Gi of memory, or less with `singleNode`. Set no CPU limit: a throttled node misses heartbeats.
# With resources of your own, set config.limits.connections to 10,000 for each GiB, and config.storage.cache_mib to a quarter of the memory.
resources: {}

# `required`: each pod needs a node of its own, and stays Pending without one.
# `preferred`: pods share a node if necessary. The loss of that node can then stop the service.
antiAffinity: required
# For the servers. A podAntiAffinity in it replaces that of `antiAffinity`.
affinity: {}
# Empty: the servers are spread over the zones if possible.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For the servers.
podAnnotations: {}
# For the servers and jobs.
podLabels: {}

# How long a pod that has to stop first goes on serving, until the load balancer has noticed. `null`: 30, or 2 with `singleNode`.
drainDelaySeconds: null
# How long it then waits until the cluster can spare it. After that, it stops anyway.
drainTimeoutSeconds: 900

podDisruptionBudget:
  enabled: true

# A HorizontalPodAutoscaler. It needs the metrics server.
autoscaling:
  enabled: false
  # At least the replica count, which is 3 unless you raise it with `althing cluster replicas`.
  minPods: 3
  maxPods: 9
  # In percent of the requested CPU.
  cpuPercent: 70
  # Metrics of autoscaling/v2 to use instead of CPU.
  metrics: []
  # Set this if an autoscaler of your own, such as KEDA, scales the StatefulSet. Otherwise the chart has one that keeps the minimum.
  external: false

# The Service for clients: ports 5222, 5223 and 5281. With `federation`, also 5269 and 5270 for other servers.
service:
  # Empty: LoadBalancer, or ClusterIP with `singleNode`.
  type: ""
  annotations: {}
  labels: {}
  # The address that the DNS records name. Some providers take it from an annotation instead.
  loadBalancerIP: ""
  loadBalancerClass: ""
  # `Local` keeps the addresses of clients, if the load balancer does.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: []

proxyProtocol:
  # The networks of a load balancer that sends a PROXY header. Every connection from there must begin with one.
  trustedNetworks: []

# Serve the web chat and its library at /chat/: docs/operators/web-chat.md.
webChat: false

# WebSocket, BOSH, host-meta, uploads and the web chat on port 443.
ingress:
  enabled: false
  className: ""
  # Empty: the domain.
  host: ""
  # Empty: the certificate for clients.
  tlsSecret: ""
  # The controller must allow bodies of 100 MiB and idle WebSockets.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: 100m
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
  # The networks of the controller's pods. Their X-Forwarded headers are trusted.
  trustedProxies: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, "fc00::/7"]

# The HTTP API for applications: docs/developers/api.md. It gets the Service RELEASE-althing-api, which has no outside address.
api:
  enabled: false
  # Port 5285 without TLS instead of port 5286, for a cluster whose service mesh encrypts the traffic.
  plaintext: false

# Uploaded files are on the volumes of the pods, unless there is a bucket: docs/operators/upload.md.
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
  # In UTC.
  schedule: "0 3 * * *"
  keep: 7
  # Public keys from age-keygen to encrypt to.
  recipients: []
  volume:
    size: 50Gi
    storageClass: ""
    # Your own claim. The one that the chart makes stays after an uninstall.
    existingClaim: ""
  bucket:
    # s3://BUCKET/PREFIX
    url: ""
    # Empty: Amazon S3.
    endpoint: ""
    region: us-east-1
    # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty: the role of the service account.
    existingSecret: ""
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

restore:
  # The name of a backup in the volume or bucket of `backup`. `helm install` restores it; `helm upgrade` never does.
  from: ""
  # For an encrypted backup: a Secret with the private key as backup.key.
  identitySecret: ""

networkPolicy:
  enabled: true
  # The namespace that may read the metrics.
  monitoringNamespace: monitoring
  # The namespace of the Ingress controller. Empty: all namespaces.
  ingressNamespace: ""
  # The pods that may call the API, as `from` of a NetworkPolicy. Empty: all pods of the release's namespace.
  apiClients: []
  # Further rules. The ports of the buckets and of PostgreSQL are open already.
  extraIngress: []
  extraEgress: []

# PodMonitor, PrometheusRule and the dashboard. They need the Prometheus operator.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects PodMonitors and rules.
  labels: {}
  interval: 15s
  # The address of the page deploy/alerts/README.md, to which each alert links.
  runbookUrl: https://example.invalid/althing/deploy/alerts/README.html
  # The labels by which Grafana finds dashboards.
  dashboardLabels:
    grafana_dashboard: "1"
