{{/* The Secrets of the servers that do not exist, with commas between them. An upgrade may create them after its hooks. */}}
{{- define "althing.missingSecrets" -}}
{{- $names := list -}}
{{- range include "althing.serverVolumes" . | fromYamlArray -}}
{{- $names = append $names (.secret).secretName -}}
{{- range (.projected).sources }}{{ $names = append $names (.secret).name }}{{ end -}}
{{- end -}}
{{- range printf "%s\n%s" (include "althing.env" .) (include "althing.serverEnv" (list . (include "althing.fullname" .))) | fromYamlArray -}}
{{- $names = append $names ((.valueFrom).secretKeyRef).name -}}
{{- end -}}
{{- $missing := list -}}
{{- range compact $names | uniq -}}
{{- if not (lookup "v1" "Secret" $.Release.Namespace .) }}{{ $missing = append $missing . }}{{ end -}}
{{- end -}}
{{- join ", " $missing -}}
{{- end }}

{{- $name := include "althing.fullname" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Init containers may write files that the configuration names, and cannot be expected to run in a Job. */}}
{{- if and $running (not .Values.initContainers) (not (include "althing.missingSecrets" .)) }}
{{- /* The upgrade creates its ConfigMap and a renamed account after this job. */}}
{{- $pod := include "althing.pod" . | fromYaml }}
{{- $_ := set $pod "serviceAccountName" $running.spec.template.spec.serviceAccountName }}
# The new image checks the new configuration. If it cannot use it, the upgrade fails before it has changed anything.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  {{- include "althing.hookAnnotations" (list . (dict "helm.sh/hook" "pre-upgrade")) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "althing.podLabels" (dict "root" . "component" "check") | nindent 8 }}
      annotations:
        althing/config: {{ include "althing.toml" . | trim | quote }}
        {{- with .Values.jobPodAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      restartPolicy: Never
      {{- toYaml $pod | nindent 6 }}
      containers:
        - name: check
          {{- include "althing.container" . | nindent 10 }}
          args: [check-config]
          env:
            {{- include "althing.env" . | nindent 12 }}
            - name: POD_NAME
              value: {{ $name }}-0
            {{- include "althing.serverEnv" (list . $name) | nindent 12 }}
          resources:
            {{- toYaml .Values.backup.resources | nindent 12 }}
          volumeMounts:
            {{- include "althing.serverMounts" . | nindent 12 }}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: althing.toml
                fieldRef:
                  fieldPath: metadata.annotations['althing/config']
        {{- range include "althing.serverVolumes" . | fromYamlArray }}
        {{- if ne .name "config" }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
{{- end }}
