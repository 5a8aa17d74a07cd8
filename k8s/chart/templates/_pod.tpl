{{/* What the pods of servers and jobs have in common. */}}
{{- define "althing.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
serviceAccountName: {{ include "althing.serviceAccount" . }}
securityContext:
  runAsNonRoot: true
  {{- with .Values.userId }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "althing.container" -}}
{{- $tag := .Values.image.tag -}}
image: "{{ .Values.image.repository }}:{{ ternary $tag (int64 $tag) (kindIs "string" $tag) }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/*
The `sidecars`, as JSON. Kubernetes stops the `native` ones after the server, and `ordinary` ones when its drain begins.
The server starts only after a native one has started, so a sidecar whose start may wait for the server must ask for that.
*/}}
{{- define "althing.sidecars" -}}
{{- $native := list -}}
{{- $ordinary := list -}}
{{- range .Values.sidecars -}}
{{- if and (or .startupProbe (.lifecycle).postStart) (ne (toString .restartPolicy) "Always") -}}
{{- $ordinary = append $ordinary . -}}
{{- else -}}
{{- $native = append $native (set (deepCopy .) "restartPolicy" "Always") -}}
{{- end -}}
{{- end -}}
{{- dict "native" $native "ordinary" $ordinary | toJson -}}
{{- end }}

{{/* The configuration: these variables, and the files of the next two templates. */}}
{{- define "althing.env" -}}
- name: ALTHING_CONFIG
  value: /etc/althing/config/althing.toml
{{- if .Values.upload.bucket.url }}
- name: ALTHING__UPLOAD__BUCKET_KEY_ID
  valueFrom:
    secretKeyRef:
      name: {{ required "upload.bucket.url needs upload.bucket.existingSecret" .Values.upload.bucket.existingSecret }}
      key: AWS_ACCESS_KEY_ID
{{- end }}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The further variables of a server, after POD_NAME. Takes the root and the name of its StatefulSet. */}}
{{- define "althing.serverEnv" -}}
- name: ALTHING__NODE__NAME
  value: $(POD_NAME)
- name: ALTHING__CLUSTER__ADVERTISE
  value: $(POD_NAME).{{ last . }}-headless:5275
{{- with include "althing.database" (first .) | fromJson }}
{{ include "althing.databaseEnv" . }}
{{- end }}
{{- end }}

{{/* The variables for the bucket with the backups, without its credentials. */}}
{{- define "althing.backupBucketEnv" -}}
- name: AWS_REGION
  value: {{ .Values.backup.bucket.region | quote }}
{{- with .Values.backup.bucket.endpoint }}
- name: AWS_ENDPOINT_URL
  value: {{ quote . }}
{{- end }}
{{- end }}

{{- define "althing.mounts" -}}
- { name: config, mountPath: /etc/althing/config, readOnly: true }
- { name: tls, mountPath: /etc/althing/tls, readOnly: true }
- { name: cluster, mountPath: /etc/althing/cluster, readOnly: true }
{{- if .Values.upload.bucket.url }}
- { name: bucket, mountPath: /etc/althing/bucket, readOnly: true }
{{- end }}
{{- range $number, $name := .Values.extraSecrets }}
- { name: secret-{{ $number }}, mountPath: /etc/althing/secrets/{{ $name }}, readOnly: true }
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Kubernetes adds the permission to read for the fsGroup of the pod. */}}
{{- define "althing.volumes" -}}
- name: config
  configMap:
    name: {{ include "althing.configMap" . }}
- name: tls
  secret:
    secretName: {{ include "althing.tlsSecret" . }}
    defaultMode: 0400
- name: cluster
  secret:
    secretName: {{ include "althing.caSecret" . }}
    defaultMode: 0400
    items:
      - { key: {{ .Values.clusterCA.certificateKey | quote }}, path: ca.pem }
      - { key: {{ .Values.clusterCA.privateKeyKey | quote }}, path: ca.key }
{{- if .Values.upload.bucket.url }}
- name: bucket
  secret:
    secretName: {{ .Values.upload.bucket.existingSecret }}
    defaultMode: 0400
{{- end }}
{{- range $number, $name := .Values.extraSecrets }}
- name: secret-{{ $number }}
  secret:
    secretName: {{ $name }}
    defaultMode: 0400
{{- end }}
{{- with .Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The mounts and volumes of a server, without its data. */}}
{{- define "althing.serverMounts" -}}
{{- include "althing.mounts" . }}
{{- if include "althing.databaseVolume" . }}
- { name: database, mountPath: /etc/althing/database, readOnly: true }
{{- end }}
{{- end }}

{{- define "althing.serverVolumes" -}}
{{- include "althing.volumes" . }}
{{- with include "althing.databaseVolume" . }}
{{ . }}
{{- end }}
{{- end }}

{{/*
The pod of a job that runs one command against the servers.
Takes `root`, `component`, `args`, and `backups` if the command needs the volume or bucket with the backups.
`identity` names a Secret with the key for an encrypted backup. `pluginFiles` lists the sources of a projected volume at /plugin.
`env` lists additional variables.
*/}}
{{- define "althing.jobPod" -}}
{{- $root := .root -}}
{{- $bucket := $root.Values.backup.bucket -}}
{{- $hasVolume := and .backups (not $bucket.url) -}}
{{- if not $root.Values.remoteAdmin }}{{ fail "plug-ins, backups and restores need remoteAdmin=true" }}{{ end -}}
restartPolicy: Never
{{ include "althing.pod" $root }}
containers:
  - name: {{ .component }}
    {{- include "althing.container" $root | nindent 4 }}
    args: {{ toJson .args }}
    env:
      {{- include "althing.env" $root | nindent 6 }}
      - name: ALTHING_SERVER
        value: {{ include "althing.fullname" $root }}-headless:5276
      {{- range .env }}
      - {{ toJson . }}
      {{- end }}
      {{- if .backups }}
      {{- /* For `althing.failurePolicy`. Images before 0.9.0 ignore it. */}}
      - { name: ALTHING_PERMANENT_EXIT_CODE, value: "5" }
      {{- end }}
      {{- if and .backups $bucket.url }}
      {{- include "althing.backupBucketEnv" $root | nindent 6 }}
      {{- with $bucket.existingSecret }}
    envFrom:
      - secretRef:
          name: {{ . }}
      {{- end }}
      {{- end }}
    resources:
      {{- toYaml $root.Values.backup.resources | nindent 6 }}
    volumeMounts:
      {{- include "althing.mounts" $root | nindent 6 }}
      {{- if $hasVolume }}
      - { name: backups, mountPath: /backups }
      {{- end }}
      {{- if .backups }}
      - { name: althing-scratch, mountPath: /var/lib/althing }
      {{- end }}
      {{- if .pluginFiles }}
      - { name: plugin, mountPath: /plugin, readOnly: true }
      {{- end }}
      {{- if .identity }}
      - { name: identity, mountPath: /identity, readOnly: true }
      {{- end }}
volumes:
  {{- include "althing.volumes" $root | nindent 2 }}
  {{- if .backups }}
  # For `althing restore --user`, which unpacks the backup, and for sorting the changes of continuous backups.
  - { name: althing-scratch, emptyDir: {} }
  {{- end }}
  {{- with .pluginFiles }}
  - name: plugin
    projected:
      sources: {{ toJson . }}
  {{- end }}
  {{- with .identity }}
  - name: identity
    secret:
      secretName: {{ quote . }}
  {{- end }}
  {{- if $hasVolume }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ include "althing.backupClaim" $root }}
  {{- end }}
{{- end }}

{{/* The same as the template of a Job. */}}
{{- define "althing.jobTemplate" -}}
metadata:
  labels:
    {{- include "althing.podLabels" . | nindent 4 }}
  {{- with .root.Values.jobPodAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "althing.jobPod" . | nindent 2 }}
{{- end }}

{{/*
Ends a Job with `backups` at the first error that a retry cannot fix: invalid arguments (2), or ALTHING_PERMANENT_EXIT_CODE.
A pod that was evicted is replaced. Takes the Job's `component`.
*/}}
{{- define "althing.failurePolicy" -}}
podFailurePolicy:
  rules:
    - { action: Count, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }
    - { action: FailJob, onExitCodes: { containerName: {{ . }}, operator: In, values: [2, 5] } }
{{- end }}

{{/* The `annotations` of a Job. Takes the root and a map of the chart's own, which `jobAnnotations` can override. */}}
{{- define "althing.jobAnnotations" -}}
{{- with mergeOverwrite (last .) ((first .).Values.jobAnnotations | default dict) -}}
annotations: {{ toJson . }}
{{- end -}}
{{- end }}

{{/* The same for a hook that shows its log if it fails, and is deleted otherwise. */}}
{{- define "althing.hookAnnotations" -}}
{{- $policies := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" -}}
{{- include "althing.jobAnnotations" (list (first .) (merge (last .) $policies)) -}}
{{- end }}
