{{- range $name, $plugin := .Values.plugins }}
{{- /* The name of a plug-in can be too long for a Job, and can have characters that Kubernetes rejects. */}}
{{- $object := printf "%s-plugin-%s" (include "althing.fullname" $) (sha256sum $name | trunc 8) }}
{{- $args := list "plugin" "add" ($plugin.bundled | default "/plugin/source.js") "--name" $name "--reset-settings" }}
{{- $files := list }}
{{- range $key, $value := $plugin.settings }}
{{- /* Kubernetes would expand $(NAME) in an argument. */}}
{{- $args = append $args (printf "--set=%s=%s" $key $value | replace "$" "$$") }}
{{- end }}
{{- range $key, $secret := $plugin.secrets }}
{{- $path := printf "secret-%d" (len $files) }}
{{- $args = append $args (printf "--secret-file=%s=/plugin/%s" $key $path) }}
{{- $files = append $files (dict "secret" (dict "name" $secret.name "items" (list (dict "key" $secret.key "path" $path)))) }}
{{- end }}
{{- range $plugin.domains }}
{{- $args = concat $args (list "--domain" .) }}
{{- else }}
{{- $args = append $args "--all-domains" }}
{{- end }}
{{- range $plugin.adopt }}
{{- $args = concat $args (list "--adopt" .) }}
{{- end }}
{{- with $plugin.sourceConfigMap }}
{{- $files = append $files (dict "configMap" (dict "name" .name "items" (list (dict "key" .key "path" "source.js")))) }}
{{- end }}
{{- if $plugin.source }}
{{- if gt (len $plugin.source) 1048576 }}{{ fail (printf "plugins.%s.source has more than 1 MiB: minify it" $name) }}{{ end }}
{{- $files = append $files (dict "configMap" (dict "name" $object)) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $object }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" $ | nindent 4 }}
data:
  source.js: {{ toJson $plugin.source }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $object }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" $ | nindent 4 }}
  # Helm first waits for the restore, whose weight is 0.
  {{- include "althing.hookAnnotations" (list $ (dict "althing/plugin" $name "helm.sh/hook" "post-install,post-upgrade" "helm.sh/hook-weight" "1")) | nindent 2 }}
spec:
  backoffLimit: 5
  {{- /* Older images do not wait, so their first attempts can fail before the nodes have formed their cluster. */}}
  {{- if not (regexMatch `^v?0\.[1-6]\.` (toString $.Values.image.tag)) }}
  # The command itself waits for the cluster, so its failure is final. A pod that was evicted is replaced.
  podFailurePolicy:
    rules:
      - { action: Count, onPodConditions: [{ type: DisruptionTarget, status: "True" }] }
      - { action: FailJob, onExitCodes: { containerName: plugin, operator: In, values: [1, 2] } }
  {{- end }}
  template:
    {{- /* As an option, it would make an older image fail. */}}
    {{- $env := list (dict "name" "ALTHING_PLUGIN_WAIT" "value" "900") }}
    {{- include "althing.jobTemplate" (dict "root" $ "component" "plugin" "args" $args "pluginFiles" $files "env" $env) | nindent 4 }}
{{- end }}
