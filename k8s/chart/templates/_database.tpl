{{/*
The values of `postgresql` as JSON, if they name a database; otherwise an empty object.
After `helm upgrade --reuse-values`, values that the release did not have are missing, so they get their defaults here too.
*/}}
{{- define "althing.database" -}}
{{- $defaults := dict "url" "" "port" 5432 "replicatedDisk" false "urlSecret" (dict "key" "uri") "passwordSecret" (dict "key" "password") "caSecret" (dict "key" "ca.crt") -}}
{{- $database := mergeOverwrite $defaults (.Values.postgresql | default dict) -}}
{{- if and $database.url $database.urlSecret.name -}}
{{- fail "set either postgresql.url or postgresql.urlSecret.name" -}}
{{- else if or $database.url $database.urlSecret.name -}}
{{- if regexMatch "://[^/@]*:[^/]*@|(^|[?& ])password *=" $database.url -}}
{{- fail "postgresql.url has a password, which everybody could read in the pod: use postgresql.passwordSecret or postgresql.urlSecret" -}}
{{- end -}}
{{- range $key := list "backend" "url" "password_file" "ca" "replicated_disk" -}}
{{- if hasKey (get $.Values.config "storage" | default dict) $key -}}
{{- fail (printf "remove config.storage.%s: the values of postgresql set it" $key) -}}
{{- end -}}
{{- end -}}
{{- toJson $database -}}
{{- else if or $database.passwordSecret.name $database.caSecret.name -}}
{{- fail "the Secrets of postgresql need postgresql.url or postgresql.urlSecret.name" -}}
{{- else -}}
{}
{{- end -}}
{{- end }}

{{/*
Takes these values. The keys of the server are variables of its pods and not in althing.toml,
because the jobs read that file too: they ask the servers, and get no access to the database.
*/}}
{{- define "althing.databaseEnv" -}}
- name: ALTHING__STORAGE__BACKEND
  value: postgres
- name: ALTHING__STORAGE__URL
  {{- if .url }}
  value: {{ quote .url }}
  {{- else }}
  valueFrom:
    secretKeyRef: { name: {{ quote .urlSecret.name }}, key: {{ quote .urlSecret.key }} }
  {{- end }}
{{- if .passwordSecret.name }}
- name: ALTHING__STORAGE__PASSWORD_FILE
  value: /etc/althing/database/password
{{- end }}
{{- if .caSecret.name }}
- name: ALTHING__STORAGE__CA
  value: /etc/althing/database/ca.pem
{{- end }}
{{- if .replicatedDisk }}
- name: ALTHING__STORAGE__REPLICATED_DISK
  value: "true"
{{- end }}
{{- end }}

{{/* Empty without such Secrets. Only these keys: the Secret of a CA can have its private key too. */}}
{{- define "althing.databaseVolume" -}}
{{- with include "althing.database" . | fromJson -}}
{{- if or .passwordSecret.name .caSecret.name -}}
- name: database
  projected:
    defaultMode: 0400
    sources:
      {{- range $path, $secret := dict "password" .passwordSecret "ca.pem" .caSecret }}
      {{- if $secret.name }}
      - secret:
          name: {{ quote $secret.name }}
          items:
            - { key: {{ quote $secret.key }}, path: {{ $path }} }
      {{- end }}
      {{- end }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Takes the values of the database. `port`, and the ports that the URL names after a host or as an option, with commas between them. */}}
{{- define "althing.databasePorts" -}}
{{- $hosts := regexReplaceAll "\\[[^]]*\\]|^[^@]*@" (regexFind "://[^/?]*" .url) "" -}}
{{- $named := append (regexFindAll ":[0-9]+" $hosts -1) (regexFind "(^|[?& ])port *= *'?[0-9,]+" .url) | join " " -}}
{{- prepend (regexFindAll "[0-9]+" $named -1) (int .port | toString) | uniq | join "," -}}
{{- end }}
