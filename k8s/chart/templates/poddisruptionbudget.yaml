{{- /* With one node, the budget would block its drain for ever. */}}
{{- if and .Values.podDisruptionBudget.enabled (not .Values.singleNode) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "althing.selectorLabels" . | nindent 6 }}
{{- end }}
