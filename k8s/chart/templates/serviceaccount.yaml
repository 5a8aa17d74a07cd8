{{- $account := .Values.serviceAccount | default dict -}}
{{- if dig "create" true $account -}}
# An account without permissions: no pod uses the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "althing.serviceAccount" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  {{- with $account.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- else if not $account.name }}
{{- fail "serviceAccount.create=false needs serviceAccount.name" }}
{{- end }}
