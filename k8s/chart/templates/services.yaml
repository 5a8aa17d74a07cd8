{{- $type := include "althing.serviceType" . -}}
# A DNS name for each pod. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "althing.selectorLabels" . | nindent 4 }}
  ports:
    - { name: cluster, port: 5275, targetPort: cluster }
    - { name: http, port: 5280, targetPort: http }
---
# For clients: ready pods only.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels := merge (include "althing.labels" . | fromYaml) (.Values.service.labels | default dict) }}
    {{- include "althing.textLabels" $labels | trim | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- range $key := list "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with get $.Values.service $key }}
  {{- if ne $type "LoadBalancer" }}{{ fail (printf "service.%s needs service.type=LoadBalancer" $key) }}{{ end }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "althing.selectorLabels" . | nindent 4 }}
  ports:
    - { name: xmpp-client, port: 5222, targetPort: c2s }
    - { name: xmpps-client, port: 5223, targetPort: c2s-tls }
    - { name: xmpp-web, port: 5281, targetPort: web-tls }
    {{- if .Values.federation.enabled }}
    - { name: xmpp-server, port: 5269, targetPort: s2s }
    - { name: xmpps-server, port: 5270, targetPort: s2s-tls }
    {{- end }}
{{- with include "althing.api" . | fromJson }}
---
# For applications.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" $ }}-api
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" $ | nindent 4 }}
spec:
  type: ClusterIP
  selector:
    {{- include "althing.selectorLabels" $ | nindent 4 }}
  ports:
    - { name: api, port: {{ .port }}, targetPort: api, appProtocol: {{ .scheme }} }
{{- end }}
