{{/* 40 characters leave room for the suffixes of CronJobs and their pods. */}}
{{- define "althing.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-althing" .Release.Name) (contains "althing" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: set fullnameOverride to at most 40 letters, digits and hyphens, with a letter first" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The name changes with the content, so a pod that restarts during a rollout keeps the configuration that it had. */}}
{{- define "althing.configMap" -}}
{{- printf "%s-config-%s" (include "althing.fullname" .) (include "althing.toml" . | sha256sum | trunc 10) -}}
{{- end }}

{{/*
Not empty if Helm can look at the cluster, as `helm install` and `helm upgrade` can. `helm template` and Argo CD cannot:
they get nothing for a list, while a cluster answers with an empty one.
*/}}
{{- define "althing.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/* Not empty if an installation restores a backup. */}}
{{- define "althing.restores" -}}
{{- if or .Values.restore.from .Values.restore.at }}true{{ end -}}
{{- end }}

{{/* The arguments of `althing restore` that select and open the backup, as JSON. */}}
{{- define "althing.restoreArguments" -}}
{{- $args := list (list (include "althing.backupLocation" .) .Values.restore.from | compact | join "/") }}
{{- if and .Values.restore.at (ne .Values.restore.at "latest") }}
{{- $args = concat $args (list "--at" .Values.restore.at) }}
{{- end }}
{{- if .Values.restore.oldAccess }}
{{- $args = append $args "--old-access" }}
{{- end }}
{{- if .Values.restore.voidPasswords }}
{{- $args = append $args "--void-passwords" }}
{{- end }}
{{- if .Values.restore.identitySecret }}
{{- $args = concat $args (list "--identity" "/identity/backup.key") }}
{{- end }}
{{- toJson $args -}}
{{- end }}

{{/* Not empty if a CronJob makes the backups. The servers write continuous ones themselves. */}}
{{- define "althing.hasBackupJob" -}}
{{- if and .Values.backup.enabled (not .Values.backup.continuous) }}true{{ end -}}
{{- end }}

{{/*
Not empty if the servers must serve nobody until a backup is restored. An upgrade restores nothing, so it never starts this wait.
Nor does it end the wait, since the restore may have failed. Images before 0.6.0 would reject the setting.
*/}}
{{- define "althing.awaitsRestore" -}}
{{- if and (include "althing.restores" .) (not (regexMatch `^v?0\.[1-5]\.` (toString .Values.image.tag))) -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "althing.fullname" .) -}}
{{- if or .Release.IsInstall (dig "metadata" "annotations" "althing/awaits-restore" "" $running) }}true{{ end -}}
{{- end -}}
{{- end }}

{{/* After `helm upgrade --reuse-values`, values that the release did not have are missing. */}}
{{- define "althing.serviceAccount" -}}
{{- (.Values.serviceAccount).name | default (include "althing.fullname" .) -}}
{{- end }}

{{/* The labels of a map, with each value as a text: `--set` makes a number of 1. */}}
{{- define "althing.textLabels" -}}
{{- range $key, $value := . }}
{{ $key }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{- end }}

{{/* The labels of all pods of the release, also those of jobs. */}}
{{- define "althing.releaseLabels" -}}
app.kubernetes.io/name: althing
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* All labels of a pod. Takes `root` and `component`. Those of the chart win, because its selectors need them. */}}
{{- define "althing.podLabels" -}}
{{- $labels := include "althing.releaseLabels" .root | fromYaml -}}
{{- $_ := set $labels "app.kubernetes.io/component" .component -}}
{{- include "althing.textLabels" (merge $labels (.root.Values.podLabels | default dict) (.root.Values.commonLabels | default dict)) | trim -}}
{{- end }}

{{- define "althing.labels" -}}
{{- $labels := merge (include "althing.ownLabels" . | fromYaml) (.Values.commonLabels | default dict) -}}
{{- include "althing.textLabels" $labels | trim -}}
{{- end }}

{{- define "althing.ownLabels" -}}
{{ include "althing.releaseLabels" . }}
app.kubernetes.io/part-of: althing
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "althing.domain" -}}
{{- required "domain is not set: add --set domain=example.org" .Values.domain -}}
{{- end }}

{{/* The names in the certificate for clients, with commas between them. */}}
{{- define "althing.certificateNames" -}}
{{- $names := prepend .Values.extraDomains (include "althing.domain" .) -}}
{{- if .Values.federation.enabled -}}
{{- range $domain := $names -}}
{{- $names = concat $names (list (print "conference." $domain) (print "pubsub." $domain)) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.tlsSecret) -}}
{{- range include "althing.webRoutes" . | fromJsonArray }}{{ $names = append $names .host }}{{ end -}}
{{- end -}}
{{- if not (include "althing.hasProxy" .) }}{{ $names = concat $names (include "althing.siteHosts" . | fromJsonArray) }}{{ end -}}
{{- $names | uniq | join "," -}}
{{- end }}

{{/* cert-manager gets a Secret of its own, so that Helm does not delete it with the self-signed one. */}}
{{- define "althing.tlsSecret" -}}
{{- $suffix := ternary "tls" "issued-tls" (empty .Values.tls.certManager.issuer) -}}
{{- .Values.tls.existingSecret | default (printf "%s-%s" (include "althing.fullname" .) $suffix) -}}
{{- end }}

{{- define "althing.caSecret" -}}
{{- .Values.clusterCA.existingSecret | default (printf "%s-ca" (include "althing.fullname" .)) -}}
{{- end }}

{{- define "althing.backupClaim" -}}
{{- .Values.backup.volume.existingClaim | default (printf "%s-backup" (include "althing.fullname" .)) -}}
{{- end }}

{{/* The egress rules of a pod that uses the bucket with the backups. */}}
{{- define "althing.backupEgress" -}}
# The bucket for backups.
- ports:
    - { protocol: TCP, port: {{ include "althing.urlPort" .Values.backup.bucket.endpoint }} }
{{- if not .Values.backup.bucket.existingSecret }}
# The agent of EKS Pod Identity.
- to:
    - ipBlock: { cidr: 169.254.170.23/32 }
  ports:
    - { protocol: TCP, port: 80 }
{{- end }}
{{- end }}

{{/* The folder or the prefix in a bucket that contains the backups. */}}
{{- define "althing.backupLocation" -}}
{{- .Values.backup.bucket.url | default "/backups" | trimSuffix "/" -}}
{{- end }}

{{- define "althing.serviceType" -}}
{{- .Values.service.type | default (ternary "ClusterIP" "LoadBalancer" .Values.singleNode) -}}
{{- end }}

{{/* Not empty if clients connect to the node ports. Otherwise something forwards the standard ports to them. */}}
{{- define "althing.advertisesNodePorts" -}}
{{- if and (eq (include "althing.serviceType" .) "NodePort") .Values.service.advertiseNodePorts }}true{{ end -}}
{{- end }}

{{/*
The fixed node ports by name, as JSON. Those that the servers advertise must be known before Kubernetes assigns any, so they
keep their present number, or get one that follows from the release's name.
*/}}
{{- define "althing.nodePorts" -}}
{{- $ports := deepCopy (.Values.service.nodePorts | default dict) -}}
{{- if include "althing.advertisesNodePorts" . -}}
{{- $name := include "althing.fullname" . -}}
{{- $first := mod (printf "%s/%s" .Release.Namespace $name | sha256sum | adler32sum) 1000 | mul 2 | add 30100 -}}
{{- $services := dict -}}
{{- if not (include "althing.hasProxy" .) }}{{ $_ := set $services "xmpp-web" (list $name $first) }}{{ end -}}
{{- if (.Values.proxy65).host }}{{ $_ := set $services "proxy65" (list (print $name "-proxy65") (add1 $first)) }}{{ end -}}
{{- range $port, $service := $services -}}
{{- $number := last $service -}}
{{- range lookup "v1" "Service" $.Release.Namespace (first $service) | dig "spec" "ports" list -}}
{{- if eq .name $port }}{{ $number = .nodePort | default $number }}{{ end -}}
{{- end -}}
{{- $_ := set $ports $port (get $ports $port | default $number) -}}
{{- end -}}
{{- end -}}
{{- toJson $ports -}}
{{- end }}

{{/* The node port with this name if clients connect to it, otherwise nothing. Takes the root and the name. */}}
{{- define "althing.advertisedNodePort" -}}
{{- if include "althing.advertisesNodePorts" (first .) -}}
{{- get (include "althing.nodePorts" (first .) | fromJson) (last .) -}}
{{- end -}}
{{- end }}

{{/* The port of the HTTP API and its scheme, as JSON. Empty if it is off. */}}
{{- define "althing.api" -}}
{{- if not (.Values.api).enabled -}}
{}
{{- else if .Values.api.plaintext -}}
{"scheme": "http", "port": 5285}
{{- else -}}
{"scheme": "https", "port": 5286}
{{- end -}}
{{- end }}

{{/* The TCP port of a URL. */}}
{{- define "althing.urlPort" -}}
{{- $url := urlParse . -}}
{{- regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (get (dict "http" "80" "ldap" "389" "ldaps" "636") $url.scheme) | default "443" -}}
{{- end }}

{{/* The ports of the Service for clients and remote servers. */}}
{{- define "althing.publicPorts" -}}
- { name: xmpp-client, port: 5222, targetPort: c2s }
- { name: xmpps-client, port: 5223, targetPort: c2s-tls }
- { name: xmpp-web, port: 5281, targetPort: web-tls }
{{- if .Values.federation.enabled }}
- { name: xmpp-server, port: 5269, targetPort: s2s }
- { name: xmpps-server, port: 5270, targetPort: s2s-tls }
{{- end }}
{{- if .Values.tls.acme }}
- { name: acme, port: 80, targetPort: acme }
{{- end }}
{{- end }}
