apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "althing.fullname" . }}-config
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
data:
  althing.toml: |
    {{- include "althing.toml" . | trim | nindent 4 }}
