apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "althing.configMap" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  annotations:
    # Pods that are not replaced yet still need it after an upgrade.
    helm.sh/resource-policy: keep
data:
  althing.toml: |
    {{- include "althing.toml" . | trim | nindent 4 }}
