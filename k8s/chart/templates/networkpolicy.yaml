{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
# The servers. Probes come from the pod's own node, which network plugins let through.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "althing.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - { protocol: TCP, port: c2s }
        - { protocol: TCP, port: c2s-tls }
        - { protocol: TCP, port: web-tls }
        {{- if .Values.federation.enabled }}
        - { protocol: TCP, port: s2s }
        - { protocol: TCP, port: s2s-tls }
        {{- end }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "althing.selectorLabels" . | nindent 14 }}
      ports:
        - { protocol: TCP, port: cluster }
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ $policy.monitoringNamespace | quote }}
      ports:
        - { protocol: TCP, port: http }
    {{- if .Values.remoteAdmin }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "althing.releaseLabels" . | nindent 14 }}
      ports:
        - { protocol: TCP, port: admin }
    {{- end }}
    {{- if .Values.ingress.enabled }}
    - from:
        {{- with $policy.ingressNamespace }}
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ quote . }}
        {{- else }}
        - namespaceSelector: {}
        {{- end }}
      ports:
        - { protocol: TCP, port: web }
    {{- end }}
    {{- if (.Values.api).enabled }}
    - from: {{ $policy.apiClients | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        - { protocol: TCP, port: api }
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "althing.selectorLabels" . | nindent 14 }}
      ports:
        - { protocol: TCP, port: cluster }
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- if .Values.federation.enabled }}
    # Other servers. Their SRV records can name any port.
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
        - ipBlock: { cidr: "2000::/3" }
      ports:
        - { protocol: TCP }
    {{- end }}
    {{- with dig "upload" "bucket_url" .Values.upload.bucket.url .Values.config }}
    # The bucket for uploads. A policy cannot name a host.
    - ports:
        - { protocol: TCP, port: {{ include "althing.urlPort" . }} }
    {{- end }}
    {{- with include "althing.database" . | fromJson }}
    # PostgreSQL.
    - ports:
        {{- range include "althing.databasePorts" . | splitList "," }}
        - { protocol: TCP, port: {{ . }} }
        {{- end }}
    {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
# The jobs.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "althing.fullname" . }}-jobs
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "althing.releaseLabels" . | nindent 6 }}
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: [backup, check, plugin, restore, test] }
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "althing.selectorLabels" . | nindent 14 }}
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- if .Values.backup.bucket.url }}
    # The bucket for backups.
    - ports:
        - { protocol: TCP, port: {{ include "althing.urlPort" .Values.backup.bucket.endpoint }} }
    {{- if not .Values.backup.bucket.existingSecret }}
    # The agent of EKS Pod Identity.
    - to:
        - ipBlock: { cidr: 169.254.170.23/32 }
      ports:
        - { protocol: TCP, port: 80 }
    {{- end }}
    {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
