{{- if .Values.monitoring.enabled }}
{{- /* The files are copies of those in deploy/alerts and deploy/grafana; tests/deploy/ops/test_monitoring.py compares them. */}}
{{- $name := include "althing.fullname" . }}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
{{- $labels := include "althing.labels" . | fromYaml }}
{{- $operatorLabels := merge (dict) (.Values.monitoring.labels | default dict) $labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.textLabels" $operatorLabels | trim | nindent 4 }}
spec:
  selector:
    {{- include "althing.serverSelector" . | nindent 4 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      {{- with .Values.monitoring.interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        # The address of a pod changes at each restart, its name does not.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
        # The rules recognize a node by this label, even if it has never answered.
        - { action: replace, targetLabel: app_kubernetes_io_name, replacement: althing }
        # A rollout replaces the pod, a crash restarts the process in the same pod. AlthingRestartsOften counts only the latter.
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_uid], targetLabel: pod_uid }
      metricRelabelings:
        # Removes the label from the server's own metrics, so that their series continue after a rollout.
        - { action: replace, sourceLabels: [__name__], regex: "althing_.*()", targetLabel: pod_uid }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.textLabels" $operatorLabels | trim | nindent 4 }}
spec:
  {{- /* Each release has its own rules. They read only its series, so that no alert is reported twice. */}}
  {{- $scope := printf "job=%q, namespace=%q" $job .Release.Namespace }}
  {{- /* `helm upgrade --reuse-values` from an older chart has no runbookUrl. */}}
  {{- $runbook := "https://example.invalid/althing/deploy/alerts/README.html" }}
  {{- $rules := .Files.Get "files/althing.rules.yml" | replace $runbook (.Values.monitoring.runbookUrl | default $runbook) }}
  {{- $rules | replace `job!=""` $scope | fromYaml | toYaml | nindent 2 }}
---
{{- /* Grafana needs another ID and file name for the dashboard of each release. */}}
{{- $minimumStep := printf `"interval": %q` (.Values.monitoring.interval | default "1m") }}
{{- $dashboard := .Files.Get "files/althing.json" | replace `"interval": "1m"` $minimumStep | mustFromJson }}
{{- $_ := set $dashboard "uid" (printf "althing-%s" (sha256sum $job | trunc 12)) }}
{{- $_ = set $dashboard "title" (printf "Althing %s" $job) }}
{{- range $dashboard.templating.list }}
{{- if eq .name "job" }}
{{- /* A menu would switch to another cluster while this one has no metrics. */}}
{{- $_ = mergeOverwrite . (dict "type" "constant" "hide" 2 "current" (dict "text" $job "value" $job)) }}
{{- $_ = set . "query" $job }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.textLabels" (merge (dict) (.Values.monitoring.dashboardLabels | default dict) $labels) | trim | nindent 4 }}
data:
  {{ .Release.Namespace }}-{{ $name }}.json: {{ toJson $dashboard | quote }}
{{- end }}
