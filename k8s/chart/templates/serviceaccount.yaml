# An account without permissions: no pod uses the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
automountServiceAccountToken: false
