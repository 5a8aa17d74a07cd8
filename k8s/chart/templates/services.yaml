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
    {{- include "althing.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  {{- if ne $type "LoadBalancer" }}{{ fail "service.loadBalancerSourceRanges needs service.type=LoadBalancer" }}{{ end }}
  loadBalancerSourceRanges: {{ toJson . }}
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
