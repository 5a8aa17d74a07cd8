# Who may talk to the pods, and to whom they may talk. It binds only where the network plugin enforces policies.
# Probes come from the pod's own machine, which plugins let through.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: althing
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: althing
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients, from anywhere.
    - ports:
        - { protocol: TCP, port: c2s }
        - { protocol: TCP, port: c2s-tls }
        - { protocol: TCP, port: web-tls }
    # Other nodes, and nobody else.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: althing
      ports:
        - { protocol: TCP, port: cluster }
    # Prometheus. An overlay changes the namespace.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - { protocol: TCP, port: http }
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: althing
      ports:
        - { protocol: TCP, port: cluster }
    # DNS, wherever it runs: in the cluster or on the machine.
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    # HTTPS, for a bucket with uploaded files. A policy cannot name a host.
    - ports:
        - { protocol: TCP, port: 443 }
