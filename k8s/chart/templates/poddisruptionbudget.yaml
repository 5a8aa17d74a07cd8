{{- /* With one node, the budget would block its drain for ever. */}}
{{- if and .Values.podDisruptionBudget.enabled (not .Values.singleNode) }}
{{- range $set := include "althing.sets" . | fromJsonArray }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $set.name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "althing.setLabels" (list $ $set) | nindent 6 }}
{{- end }}
{{- end }}
