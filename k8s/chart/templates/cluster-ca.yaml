{{- if .Values.clusterCA.existingSecret }}
{{- else if not (include "althing.seesCluster" .) }}
# The Secret {{ include "althing.caSecret" . }} is left out: without a cluster to look at, each rendering would replace the CA.
# The pods wait until it exists. Create it once, or set clusterCA.existingSecret:
#     althing cert cluster --dir pki
#     kubectl -n {{ .Release.Namespace }} create secret generic {{ include "althing.caSecret" . }} --from-file=pki
{{- else }}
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
