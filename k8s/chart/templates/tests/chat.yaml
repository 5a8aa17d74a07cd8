{{- if .Values.remoteAdmin }}
{{- $args := list "check" "chat" "--connect" (printf "%s:5222" (include "althing.fullname" .)) }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "althing.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "althing.jobPod" (dict "root" . "component" "test" "args" $args) | nindent 2 }}
{{- end }}
