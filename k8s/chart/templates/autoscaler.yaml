{{- if and .Values.autoscaling.enabled .Values.autoscaling.external }}
{{- fail "set either autoscaling.enabled or autoscaling.external" }}
{{- else if and .Values.autoscaling.enabled (lt (int .Values.autoscaling.maxPods) (int .Values.autoscaling.minPods)) }}
{{- fail "autoscaling.maxPods must be at least autoscaling.minPods" }}
{{- else if and .Values.autoscaling.connectionsPercent (not .Values.autoscaling.enabled) }}
{{- fail "autoscaling.connectionsPercent needs autoscaling.enabled" }}
{{- end }}
{{- range $set := include "althing.sets" . | fromJsonArray }}
{{- with $ }}
{{- $followsLoad := and $set.takesClients .Values.autoscaling.enabled }}
{{- $isExternal := and $set.takesClients .Values.autoscaling.external }}
{{- if or $followsLoad (and (include "althing.omitsReplicas" (list . $set)) (not $isExternal)) }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $set.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: StatefulSet, name: {{ $set.name }} }
  {{- if not $followsLoad }}
  # A StatefulSet without `replicas` begins with one pod. This raises a smaller number to the minimum, and leaves all others alone,
  # also 0. It needs no metrics server for that.
  minReplicas: {{ ternary (max $set.initialPods 3) 3 $set.isNew }}
  maxReplicas: 1000
  behavior:
    scaleUp: { selectPolicy: Disabled }
    scaleDown: { selectPolicy: Disabled }
  {{- else }}
  minReplicas: {{ .Values.autoscaling.minPods }}
  maxReplicas: {{ .Values.autoscaling.maxPods }}
  metrics:
    {{- with .Values.autoscaling.metrics }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    # A sidecar without a CPU request would leave the whole pod without a utilization.
    - type: ContainerResource
      containerResource:
        container: althing
        name: cpu
        target: { type: Utilization, averageUtilization: {{ .Values.autoscaling.cpuPercent }} }
    {{- end }}
    {{- with .Values.autoscaling.connectionsPercent }}
    # Idle connections fill a pod, but use almost no CPU.
    - type: Pods
      pods:
        metric: { name: althing_connections_utilization_ratio }
        target: { type: AverageValue, averageValue: {{ mul . 10 }}m }
    {{- end }}
  # Each change moves sessions, which costs CPU itself. Small steps keep that from causing the next change.
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 120
      policies: [{ type: Pods, value: 2, periodSeconds: 120 }]
    scaleDown:
      stabilizationWindowSeconds: 1800
      policies: [{ type: Pods, value: 1, periodSeconds: 600 }]
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
