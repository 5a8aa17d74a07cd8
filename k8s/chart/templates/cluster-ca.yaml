{{- if not .Values.clusterCA.existingSecret }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "althing.caSecret" .)).data }}
{{- if not $data }}
{{- $ca := genCA (printf "%s cluster CA" (include "althing.fullname" .)) 7300 }}
{{- $data = dict .Values.clusterCA.certificateKey (b64enc $ca.Cert) .Values.clusterCA.privateKeyKey (b64enc $ca.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "althing.caSecret" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  annotations:
    # It stays as long as the volumes do.
    helm.sh/resource-policy: keep
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
