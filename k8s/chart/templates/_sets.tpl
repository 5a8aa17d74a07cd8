{{/*
The StatefulSets of the servers. The first one has the replicas of the store. `clientPods` adds a second one, whose pods never
become replicas. A selector cannot be changed, so they have another component label, and another headless Service.
*/}}

{{- define "althing.clientSetName" -}}
{{ include "althing.fullname" . }}-clients
{{- end }}

{{/*
The sets, as JSON. `takesClients` marks the one that the Services select and the autoscaler scales. `isNew` is true in the
revision that starts a set, but not if it is only recreated to expand its volumes.
*/}}
{{- define "althing.sets" -}}
{{- $clients := .Values.clientPods | default dict -}}
{{- $first := dict "name" (include "althing.fullname" .) "component" "server" "takesClients" (not $clients.active) -}}
{{- $_ := set $first "initialPods" .Values.initialPods -}}
{{- $_ := set $first "volumeSize" .Values.persistence.size -}}
{{- $_ := set $first "isNew" .Release.IsInstall -}}
{{- $sets := list $first -}}

{{- if $clients.enabled -}}
{{- $name := include "althing.clientSetName" . -}}
{{- $second := dict "name" $name "component" "clients" "takesClients" (not (not $clients.active)) -}}
{{- /* Sessions move to these pods as soon as they are up, so they start with the capacity of the first set. */ -}}
{{- $present := dig "spec" "replicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $first.name) -}}
{{- /* After `helm upgrade --reuse-values`, values that the release did not have are missing. */ -}}
{{- $_ := set $second "initialPods" (max (dig "initialPods" 3 $clients) $present) -}}
{{- $_ := set $second "volumeSize" ($clients.volumeSize | default "5Gi") -}}
{{- $_ := set $second "isNew" (not (lookup "v1" "Service" .Release.Namespace (print $name "-headless"))) -}}
{{- $sets = append $sets $second -}}
{{- end -}}
{{- toJson $sets -}}
{{- end }}

{{/* The set that takes clients, as JSON. */}}
{{- define "althing.servingSet" -}}
{{- range include "althing.sets" . | fromJsonArray }}{{ if .takesClients }}{{ toJson . }}{{ end }}{{ end -}}
{{- end }}

{{/* Selects the pods of one set. Takes the root and the set. */}}
{{- define "althing.setLabels" -}}
{{ include "althing.releaseLabels" (first .) }}
app.kubernetes.io/component: {{ (last .).component }}
{{- end }}

{{/* Selects the pods that take clients. */}}
{{- define "althing.servingLabels" -}}
{{ include "althing.setLabels" (list . (include "althing.servingSet" . | fromJson)) }}
{{- end }}

{{/* A label selector for the pods of all sets, and no pod of a job. */}}
{{- define "althing.serverSelector" -}}
matchLabels:
{{- if (.Values.clientPods).enabled }}
  {{- include "althing.releaseLabels" . | nindent 2 }}
matchExpressions:
  - { key: app.kubernetes.io/component, operator: In, values: [server, clients] }
{{- else }}
  {{- include "althing.servingLabels" . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The operator's scheduling rules as YAML. Where they select the first set, each set gets them for itself. Takes the set and the rules. */}}
{{- define "althing.schedulingRules" -}}
{{ regexReplaceAll `(?m)(app\.kubernetes\.io/component): server$` (toYaml (last .)) (print "${1}: " (first .).component) }}
{{- end }}

{{/*
Not empty if a StatefulSet has no `replicas`, so that no upgrade or rollback can change the number of pods. autoscaler.yaml starts them.
A StatefulSet that has the field keeps it, because Kubernetes would go back to one pod.
Without a cluster to ask for the present number, the field would undo an autoscaler at each sync. Takes the root and the set.
*/}}
{{- define "althing.omitsReplicas" -}}
{{- $root := first . -}}
{{- $set := last . -}}
{{- if not (include "althing.seesCluster" $root) -}}
{{- if or $root.Values.autoscaling.enabled $root.Values.autoscaling.external }}true{{ end -}}
{{- else if not $root.Values.autoscaling.external -}}
{{- $running := lookup "apps/v1" "StatefulSet" $root.Release.Namespace $set.name -}}
{{- if or (dig "metadata" "annotations" "althing/omits-replicas" "" $running) (and $set.isNew (not $running)) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* Refuses a change of `clientPods` that would leave clients without a pod, or stop pods that cannot hand their sessions over. */}}
{{- define "althing.checkClientPods" -}}
{{- $clients := .Values.clientPods | default dict -}}
{{- $name := include "althing.clientSetName" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $service := lookup "v1" "Service" .Release.Namespace (include "althing.fullname" .) -}}
{{- $selected := dig "spec" "selector" "app.kubernetes.io/component" "" $service -}}

{{- if and $clients.active (not $clients.enabled) -}}
{{- fail "clientPods.active needs clientPods.enabled" -}}
{{- else if and $clients.active (eq (int (dig "initialPods" 3 $clients)) 0) -}}
{{- fail "clientPods.active needs clientPods.initialPods of at least 3" -}}
{{- else if and $clients.active (eq $selected "server") (lt (int (dig "status" "readyReplicas" 0 $running)) 3) -}}
{{- fail (printf "clientPods.active needs three ready pods in statefulset/%s: first upgrade with clientPods.enabled only, and wait for them" $name) -}}
{{- end -}}

{{- /* The upgrade would delete their DNS names and their network policy before they have drained. */ -}}
{{- $isOwn := eq (dig "spec" "selector" "matchLabels" "app.kubernetes.io/instance" "" $running) .Release.Name -}}
{{- if and (not $clients.enabled) $isOwn (dig "status" "replicas" 0 $running) -}}
{{- fail (printf "statefulset/%s still has pods: upgrade with clientPods.enabled=true,clientPods.active=false, scale it to 0, and wait until they are gone" $name) -}}
{{- end -}}
{{- end }}
