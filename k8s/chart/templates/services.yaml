{{- $type := include "althing.serviceType" . -}}
{{- $advertisesNodePorts := include "althing.advertisesNodePorts" . -}}
{{- $nodePorts := include "althing.nodePorts" . | fromJson -}}
{{- $proxyPort := get $nodePorts "proxy65" -}}
{{- if and $nodePorts (eq $type "ClusterIP") }}{{ fail "service.nodePorts needs service.type=NodePort or LoadBalancer" }}{{ end -}}
{{- if (.Values.proxy65).host }}{{ $nodePorts = omit $nodePorts "proxy65" }}{{ end -}}
{{- range $set := include "althing.sets" . | fromJsonArray }}
---
# A DNS name for each pod. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $set.name }}-headless
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "althing.setLabels" (list $ $set) | nindent 4 }}
  ports:
    - { name: cluster, port: 5275, targetPort: cluster }
    - { name: http, port: 5280, targetPort: http }
{{- end }}
---
# For clients: ready pods only.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels := merge (include "althing.ownLabels" . | fromYaml) (.Values.service.labels | default dict) (.Values.commonLabels | default dict) }}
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
  {{- with .Values.service.sessionAffinity }}
  sessionAffinity: {{ . }}
  {{- end }}
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "althing.servingLabels" . | nindent 4 }}
  ports:
    {{- range $port := include "althing.publicPorts" . | fromYamlArray }}
    {{- with get $nodePorts $port.name }}{{ $_ := set $port "nodePort" . }}{{ end }}
    {{- $nodePorts = omit $nodePorts $port.name }}
    - {{ toJson $port }}
    {{- end }}
    {{- range keys $nodePorts }}{{ fail (printf "service.nodePorts has %s, but the Service has no such port" .) }}{{ end }}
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
    {{- include "althing.servingLabels" $ | nindent 4 }}
  ports:
    - { name: api, port: {{ .port }}, targetPort: api, appProtocol: {{ .scheme }} }
{{- end }}
{{- if include "althing.hasProxy" . }}
---
# These ports have no TLS, so they are not part of the Service for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}-web
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "althing.servingLabels" . | nindent 4 }}
  ports:
    - { name: web, port: 5282, targetPort: web }
    {{- if include "althing.consoleHost" . }}
    - { name: console, port: 5285, targetPort: 5285 }
    {{- end }}
{{- end }}
{{- if (.Values.components).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}-components
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "althing.servingLabels" . | nindent 4 }}
  ports:
    - { name: components, port: 5347, targetPort: components }
{{- end }}
{{- if (.Values.proxy65).host }}
---
# Both sides of a file transfer must reach the same pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}-proxy65
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  {{- with .Values.proxy65.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ $type }}
  {{- if $advertisesNodePorts }}
  # With Local, only the node that happens to run the first pod would respond.
  externalTrafficPolicy: Cluster
  {{- else if ne $type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- range $key := list "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with get $.Values.service $key }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "althing.servingLabels" . | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ (include "althing.servingSet" . | fromJson).name }}-0
  ports:
    - { name: proxy65, port: 7777, targetPort: proxy65{{ with $proxyPort }}, nodePort: {{ . }}{{ end }} }
{{- end }}
