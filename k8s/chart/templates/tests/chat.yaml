{{- if .Values.remoteAdmin }}
{{- $args := list "check" "chat" "--connect" (printf "%s:5222" (include "althing.fullname" .)) }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "althing.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels := include "althing.podLabels" (dict "root" . "component" "test") | fromYaml }}
    {{- merge $labels (include "althing.labels" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with .Values.jobPodAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "althing.jobPod" (dict "root" . "component" "test" "args" $args) | nindent 2 }}
{{- end }}
