{{- include "althing.checkClientPods" . -}}
{{- $name := include "althing.fullname" . -}}
{{- $sets := include "althing.sets" . | fromJsonArray -}}
{{- $awaitsRestore := include "althing.awaitsRestore" . -}}
{{- $delay := .Values.drainDelaySeconds -}}
{{- $endsWhenQuiet := and (kindIs "invalid" $delay) (not .Values.singleNode) -}}
{{- $sidecars := include "althing.sidecars" . | fromJson -}}
{{- if kindIs "invalid" $delay }}{{ $delay = ternary 2 30 .Values.singleNode }}{{ end -}}
{{- $copyTimeout := .Values.copyTimeoutSeconds -}}
{{- $openTimeout := $copyTimeout -}}
{{- if kindIs "invalid" $copyTimeout -}}
{{- $isEmbedded := include "althing.database" . | fromJson | empty -}}
{{- $copyTimeout = ternary 1800 0 $isEmbedded -}}
{{- $openTimeout = ternary 43200 0 $isEmbedded -}}
{{- end -}}
{{- range $set := $sets }}
{{- with $ }}
{{- $isFirst := eq $set.name $name }}
{{- $selector := include "althing.setLabels" (list . $set) }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $set.name }}
{{- $omitsReplicas := include "althing.omitsReplicas" (list . $set) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "althing.labels" . | nindent 4 }}
  {{- if or $omitsReplicas $awaitsRestore }}
  annotations:
    {{- if $omitsReplicas }}
    althing/omits-replicas: "true"
    {{- end }}
    {{- if $awaitsRestore }}
    althing/awaits-restore: "true"
    {{- end }}
  {{- end }}
spec:
  {{- if not $omitsReplicas }}
  # An upgrade repeats the present number.
  replicas: {{ dig "spec" "replicas" $set.initialPods $running }}
  {{- end }}
  serviceName: {{ $set.name }}-headless
  # With OrderedReady, a stopped cluster never starts: the first pod waits for a majority, and the others for the first.
  podManagementPolicy: Parallel
  # No minReadySeconds: a replica becomes ready only when it has caught up.
  updateStrategy:
    type: RollingUpdate
  {{- if $isFirst }}
  # The volume holds the node's Raft log and vote.
  {{- else }}
  # These volumes hold no data. After a restore, old ones would tie their pods to the previous cluster.
  {{- end }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: {{ ternary "Retain" "Delete" $isFirst }}
    whenScaled: Retain
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels := include "althing.podLabels" (dict "root" . "component" $set.component) | fromYaml }}
        {{- set $labels "app.kubernetes.io/part-of" "althing" | toYaml | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: althing
        {{- if and $isFirst (not $set.takesClients) }}
        # Restarts these pods when the Services leave them. Otherwise they would keep relaying their connections.
        althing/takes-clients: "false"
        {{- end }}
        {{- if not .Values.monitoring.enabled }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "5280"
        prometheus.io/path: /metrics
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "althing.pod" . | nindent 6 }}
      # The drain, which may wait for a copy of the store, and a minute for the stop after SIGTERM.
      # Under an hour by default: Karpenter ignores the disruption budget of a pod whose grace period exceeds its node's deadline.
      terminationGracePeriodSeconds: {{ add $delay $copyTimeout .Values.drainTimeoutSeconds 60 }}
      affinity:
        {{- with .Values.affinity }}
        {{- include "althing.schedulingRules" (list $set .) | nindent 8 }}
        {{- end }}
        {{- if not (.Values.affinity).podAntiAffinity }}
        podAntiAffinity:
          {{- $avoided := list }}
          {{- if or .Values.singleNode (eq .Values.antiAffinity "preferred") }}
          {{- $avoided = list $set }}
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- $selector | nindent 18 }}
          {{- end }}
          {{- /* A client pod on a replica's node takes its CPU, but does not endanger quorum. */}}
          {{- if not $isFirst }}{{ $avoided = append $avoided (first $sets) }}{{ end }}
          {{- with $avoided }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range . }}
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "althing.setLabels" (list $ .) | nindent 20 }}
            {{- end }}
          {{- end }}
        {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- include "althing.schedulingRules" (list $set .) | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
        {{- end }}
      {{- with concat (.Values.initContainers | default list) $sidecars.native }}
      initContainers:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: althing
          {{- include "althing.container" . | nindent 10 }}
          args: [run]
          env:
            {{- include "althing.env" . | nindent 12 }}
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- include "althing.serverEnv" (list . $set.name) | nindent 12 }}
            # For preStop. As an option, it would make the drain of an older image fail.
            - name: ALTHING_DRAIN_DELAY
              value: "{{ int $delay }}"
            - name: ALTHING_DRAIN_COPY_TIMEOUT
              value: "{{ int $copyTimeout }}"
            {{- if $endsWhenQuiet }}
            - name: ALTHING_DRAIN_UNTIL_QUIET
              value: "10"
            {{- end }}
            {{- if not .Values.singleNode }}
            - name: ALTHING_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # Kubernetes 1.35 and later copy this label from the node. Without it, the variable is empty.
            - name: ALTHING_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- end }}
            {{- if include "althing.consoleHost" . }}
            - { name: ALTHING_CONSOLE_ORIGIN, value: "https://{{ .Values.console.host }}" }
            {{- else if and (.Values.api).enabled (not (hasKey (.Values.config.listen | default dict) "api")) }}
            - { name: ALTHING_CONSOLE_ORIGIN, value: "http://localhost:5285" }
            {{- end }}
            {{- if include "althing.hasBackupJob" . }}
            - { name: ALTHING_BACKUP_JOB, value: {{ $name }}-backup }
            - { name: ALTHING_BACKUP_JOB_NAMESPACE, value: {{ .Release.Namespace | quote }} }
            - { name: ALTHING_BACKUP_JOB_SCHEDULE, value: {{ .Values.backup.schedule | quote }} }
            {{- end }}
            {{- if .Values.backup.continuous }}
            {{- include "althing.backupBucketEnv" . | nindent 12 }}
            {{- with .Values.backup.bucket.existingSecret }}
          envFrom:
            - secretRef:
                name: {{ . }}
            {{- end }}
            {{- end }}
          ports:
            - { name: c2s, containerPort: 5222 }
            - { name: c2s-tls, containerPort: 5223 }
            - { name: web-tls, containerPort: 5281 }
            - { name: cluster, containerPort: 5275 }
            - { name: http, containerPort: 5280 }
            {{- if .Values.federation.enabled }}
            - { name: s2s, containerPort: 5269 }
            - { name: s2s-tls, containerPort: 5270 }
            {{- end }}
            {{- if include "althing.hasProxy" . }}
            - { name: web, containerPort: 5282 }
            {{- end }}
            {{- if .Values.remoteAdmin }}
            - { name: admin, containerPort: 5276 }
            {{- end }}
            {{- with include "althing.api" . | fromJson }}
            - { name: api, containerPort: {{ .port }} }
            {{- end }}
            {{- if .Values.tls.acme }}
            - { name: acme, containerPort: 5288 }
            {{- end }}
            {{- if (.Values.components).enabled }}
            - { name: components, containerPort: 5347 }
            {{- end }}
            {{- if (.Values.proxy65).host }}
            - { name: proxy65, containerPort: 7777 }
            {{- end }}
          # Opening or converting a large store can take hours. A start that fails ends the process, and needs no probe.
          startupProbe:
            httpGet: { path: /startupz, port: http }
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: {{ add 600 $openTimeout }}
            terminationGracePeriodSeconds: 30
          # Checks this process only. A stuck process cannot drain, so it gets a short grace period.
          # 90 s, because the restart of a pod that is only short of CPU adds to the load of all.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 9
            terminationGracePeriodSeconds: 30
          # Affects new connections only. 16 s are longer than an election.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 8
          lifecycle:
            # Waits for the load balancer, and until the majority can spare this node. Then it hands its sessions over.
            preStop:
              exec:
                command: [/usr/bin/althing, drain, --timeout, "{{ int .Values.drainTimeoutSeconds }}"]
          resources:
            {{- if .Values.resources }}
            {{- toYaml .Values.resources | nindent 12 }}
            {{- else if .Values.singleNode }}
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
            {{- else }}
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
            {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/althing }
            {{- include "althing.serverMounts" . | nindent 12 }}
        {{- with $sidecars.ordinary }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "althing.serverVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    # Kubernetes would add these two fields, which GitOps tools then show as a difference.
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $set.volumeSize }}
{{- end }}
{{- end }}
