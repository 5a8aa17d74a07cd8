{{- $names := include "althing.certificateNames" . }}
{{- if and .Values.tls.existingSecret .Values.tls.certManager.issuer }}
{{- fail "set either tls.existingSecret or tls.certManager.issuer" }}
{{- else if .Values.tls.certManager.issuer }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  secretName: {{ include "althing.tlsSecret" . }}
  dnsNames: {{ splitList "," $names | toJson }}
  issuerRef:
    name: {{ .Values.tls.certManager.issuer }}
    kind: {{ .Values.tls.certManager.kind }}
{{- else if .Values.tls.existingSecret }}
{{- else if not (include "althing.seesCluster" .) }}
# The Secret {{ include "althing.tlsSecret" . }} is left out: without a cluster to look at, each rendering would replace the certificate.
# The pods wait until it exists. Create it once, or set tls.existingSecret or tls.certManager.issuer:
#     kubectl -n {{ .Release.Namespace }} create secret tls {{ include "althing.tlsSecret" . }} --cert=fullchain.pem --key=privkey.pem
{{- else }}
{{- /* Clients have accepted this certificate by hand, so it changes only with its names. */}}
{{- $old := lookup "v1" "Secret" .Release.Namespace (include "althing.tlsSecret" .) }}
{{- $data := $old.data }}
{{- if ne (dig "metadata" "annotations" "althing/names" "" $old) $names }}
{{- $ca := genCA "Althing trial CA" 825 }}
{{- $pair := genSignedCert .Values.domain nil (splitList "," $names | toJson | fromJsonArray) 825 $ca }}
{{- $data = dict "tls.crt" (b64enc $pair.Cert) "tls.key" (b64enc $pair.Key) "ca.crt" (b64enc $ca.Cert) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "althing.tlsSecret" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  annotations:
    althing/names: {{ quote $names }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
