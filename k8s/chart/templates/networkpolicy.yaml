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
    {{- include "althing.serverSelector" . | nindent 4 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        {{- range include "althing.publicPorts" . | fromYamlArray }}
        - { protocol: TCP, port: {{ .targetPort }} }
        {{- end }}
        {{- if (.Values.proxy65).host }}
        - { protocol: TCP, port: proxy65 }
        {{- end }}
    - from:
        - podSelector:
            {{- include "althing.serverSelector" . | nindent 12 }}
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
    {{- if include "althing.hasProxy" . }}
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
        {{- if include "althing.consoleHost" . }}
        - { protocol: TCP, port: 5285 }
        {{- end }}
    {{- end }}
    {{- range $port := list "api" "components" }}
    {{- if (get $.Values $port | default dict).enabled }}
    - from: {{ $policy.apiClients | default (list (dict "podSelector" dict)) | toJson }}
      ports:
        - { protocol: TCP, port: {{ $port }} }
    {{- end }}
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            {{- include "althing.serverSelector" . | nindent 12 }}
      ports:
        - { protocol: TCP, port: cluster }
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- if or .Values.federation.enabled .Values.webChat (.Values.config.web).chat .Values.tls.acme }}
    # Remote servers, whose SRV records can name any port. Without them: the browsers' push services and the ACME CA.
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
            except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]
        - ipBlock: { cidr: "2000::/3" }
      ports:
        - { protocol: TCP{{ if not .Values.federation.enabled }}, port: 443{{ end }} }
    {{- end }}
    {{- $ports := list }}
    {{- $called := list .Values.config.sources .Values.config.health .Values.config.acme }}
    {{- range (.Values.config.filters).rules }}{{ $called = append $called .url }}{{ end }}
    {{- range regexFindAll `"(https?|ldaps?)://[^/"?\\]+` (toJson $called) -1 }}
    {{- $ports = append $ports (trimPrefix `"` . | include "althing.urlPort") }}
    {{- end }}
    {{- with uniq $ports }}
    # The services whose URLs are in `config`.
    - ports:
        {{- range . }}
        - { protocol: TCP, port: {{ . }} }
        {{- end }}
    {{- end }}
    {{- with dig "upload" "bucket_url" .Values.upload.bucket.url .Values.config }}
    # The bucket for uploads. A policy cannot name a host.
    - ports:
        - { protocol: TCP, port: {{ include "althing.urlPort" . }} }
    {{- end }}
    {{- if .Values.backup.continuous }}
    {{- include "althing.backupEgress" . | nindent 4 }}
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
            {{- include "althing.serverSelector" . | nindent 12 }}
    - ports:
        - { protocol: UDP, port: 53 }
        - { protocol: TCP, port: 53 }
    {{- if .Values.backup.bucket.url }}
    {{- include "althing.backupEgress" . | nindent 4 }}
    {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
