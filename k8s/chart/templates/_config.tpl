{{/* The keys that the chart sets, as YAML. */}}
{{- define "althing.settings" -}}
{{- $name := include "althing.fullname" . -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6Only -}}
{{- $hasProxy := include "althing.hasProxy" . -}}
{{- $authority := include "althing.webAuthority" . -}}
{{- $api := include "althing.api" . | fromJson -}}
{{- $hasPlainApi := or (eq (get $api "scheme") "http") (include "althing.consoleHost" .) -}}
node:
  data_dir: /var/lib/althing
xmpp:
  domains: {{ prepend .Values.extraDomains (include "althing.domain" .) | uniq | toJson }}
listen:
  web_tls: ["[::]:5281"]
  http: "{{ $any }}:5280"
  {{- if $hasProxy }}
  web: ["[::]:5282"]
  {{- end }}
  {{- if .Values.remoteAdmin }}
  admin: ["{{ $any }}:5276"]
  {{- end }}
  {{- if or $hasPlainApi (not (contains ":5285" (toJson .Values.config.listen))) }}
  # On loopback, it serves the console to `kubectl port-forward`.
  api: ["{{ if $hasPlainApi }}[::]{{ else }}127.0.0.1{{ end }}:5285"]
  {{- end }}
  {{- if eq (get $api "scheme") "https" }}
  api_tls: ["[::]:{{ $api.port }}"]
  {{- end }}
  {{- with .Values.proxyProtocol.trustedNetworks }}
  proxy_protocol: {{ toJson . }}
  {{- end }}
tls:
  certificate: /etc/althing/tls/tls.crt
  key: /etc/althing/tls/tls.key
cluster:
  enabled: true
  listen: "{{ $any }}:5275"
  initial:
    {{- range until 3 }}
    - {{ $name }}-{{ . }}={{ $name }}-{{ . }}.{{ $name }}-headless:5275
    {{- end }}
  {{- if (.Values.clientPods).enabled }}
  client_nodes: ["{{ include "althing.clientSetName" . }}-*"]
  {{- end }}
  ca: /etc/althing/cluster/ca.pem
  ca_key: /etc/althing/cluster/ca.key
{{- if .Values.federation.enabled }}
federation:
  enabled: true
{{- end }}
{{- if $hasPlainApi }}
api:
  allow_plaintext: true
{{- end }}
{{- if $authority }}
invitations:
  url: https://{{ $authority }}
{{- end }}
{{- if .Values.backup.continuous }}
backup:
  continuous: true
  {{- if not .Values.backup.bucket.url }}{{ fail "backup.continuous needs backup.bucket.url, because all pods must reach the backups" }}{{ end }}
  destination: {{ include "althing.backupLocation" . | quote }}
  keep: {{ int .Values.backup.keep }}
  {{- with .Values.backup.recipients }}
  recipients: {{ toJson . }}
  {{- end }}
{{- end }}
{{- if include "althing.awaitsRestore" . }}
restore:
  wait: true
{{- end }}
{{- if .Values.tls.acme }}
{{- if not (.Values.config.acme).accept_terms }}{{ fail "tls.acme needs config.acme.accept_terms=true, to accept the CA's terms of service" }}{{ end }}
acme:
  enabled: true
  listen: ["[::]:5288"]
{{- end }}
{{- if (.Values.components).enabled }}
components:
  listen: ["[::]:5347"]
{{- end }}
{{- with (.Values.proxy65).host }}
proxy65:
  enabled: true
  host: {{ quote . }}
  {{- with include "althing.advertisedNodePort" (list $ "proxy65") }}
  port: {{ . }}
  {{- end }}
{{- end }}
log:
  format: json
{{- if not .Values.resources }}
limits:
  # Half of the default memory.
  connections: {{ ternary 10000 20000 .Values.singleNode }}
{{- if not .Values.singleNode }}
# A quarter of it.
storage:
  cache_mib: 512
{{- end }}
{{- end }}
{{- if or $authority .Values.webChat }}
web:
  {{- if .Values.webChat }}
  chat: true
  {{- end }}
  {{- if $authority }}
  websocket_url: wss://{{ $authority }}/xmpp-websocket
  bosh_url: https://{{ $authority }}/http-bind
  {{- end }}
  {{- if $hasProxy }}
  trusted_proxies: {{ toJson .Values.ingress.trustedProxies }}
  {{- end }}
{{- end }}
{{- if or $authority .Values.upload.bucket.url }}
upload:
  {{- if $authority }}
  url: https://{{ $authority }}
  {{- end }}
  {{- if .Values.upload.bucket.url }}
  bucket_url: {{ .Values.upload.bucket.url | quote }}
  bucket_region: {{ .Values.upload.bucket.region | quote }}
  bucket_secret_file: /etc/althing/bucket/AWS_SECRET_ACCESS_KEY
  {{- end }}
{{- end }}
{{- end }}

{{/* A key in TOML. An address needs quotes, unless the values have put them into its name. */}}
{{- define "althing.tomlKey" -}}
{{- ternary . (toJson .) (regexMatch `^([A-Za-z0-9_-]+|".*"|'.*')$` .) -}}
{{- end }}

{{/* A value in TOML. Helm's toToml is of no use here: it writes 512 from a values file as 512.0. */}}
{{- define "althing.tomlValue" -}}
{{- $parts := list -}}
{{- if kindIs "map" . -}}
{{- range $key, $value := . }}{{ $parts = append $parts (printf "%s = %s" (include "althing.tomlKey" $key) (include "althing.tomlValue" $value)) }}{{ end -}}
{{- printf "{ %s }" (join ", " $parts) -}}
{{- else if kindIs "slice" . -}}
{{- range . }}{{ $parts = append $parts (include "althing.tomlValue" .) }}{{ end -}}
{{- printf "[%s]" (join ", " $parts) -}}
{{- else -}}
{{- toJson . -}}
{{- end -}}
{{- end }}

{{/* althing.toml. A key that is null in `config` is left out. */}}
{{- define "althing.toml" -}}
{{- if hasKey (get .Values.config "federation" | default dict) "enabled" -}}
{{- fail "set federation.enabled instead of config.federation.enabled: it also opens the ports" -}}
{{- end -}}
{{- $sections := include "althing.settings" . | fromYaml -}}
{{- range $section, $keys := .Values.config -}}
{{- $merged := get $sections $section | default dict -}}
{{- range $key, $value := $keys }}{{ $_ := set $merged $key $value }}{{ end -}}
{{- $_ := set $sections $section $merged -}}
{{- end -}}
{{- range $domain := .Values.isolatedDomains -}}
{{- if not (has $domain $sections.xmpp.domains) -}}
{{- fail (printf "isolatedDomains has %s, which is neither domain nor in extraDomains" $domain) -}}
{{- end -}}
{{- $host := dict "domain" $domain -}}
{{- $others := list -}}
{{- range $sections.xmpp.hosts -}}
{{- if eq .domain $domain }}{{ $host = deepCopy . }}{{ else }}{{ $others = append $others . }}{{ end -}}
{{- end -}}
{{- $_ := set $sections.xmpp "hosts" (append $others (set $host "isolated" true)) -}}
{{- end -}}
{{- range $section, $keys := $sections }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ include "althing.tomlValue" $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
