{{- if .Values.ingress.enabled }}
# This port has no TLS, so it is not part of the Service for clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "althing.fullname" . }}-web
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "althing.selectorLabels" . | nindent 4 }}
  ports:
    - { name: web, port: 5282, targetPort: web }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "althing.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - hosts: [{{ include "althing.webHost" . | quote }}]
      secretName: {{ .Values.ingress.tlsSecret | default (include "althing.tlsSecret" .) }}
  rules:
    - host: {{ include "althing.webHost" . | quote }}
      http:
        paths:
          {{- $paths := list "/xmpp-websocket" "/http-bind" "/upload" "/invite" "/.well-known/host-meta" "/.well-known/host-meta.json" }}
          {{- if or .Values.webChat (.Values.config.web).chat }}{{ $paths = append $paths "/chat" }}{{ end }}
          {{- range $paths }}
          - path: {{ . }}
            {{- /* ingress-nginx refuses a dot in paths of the other types. */}}
            pathType: {{ ternary "ImplementationSpecific" "Prefix" (contains "." .) }}
            backend:
              service:
                name: {{ include "althing.fullname" $ }}-web
                port: { name: web }
          {{- end }}
{{- end }}
