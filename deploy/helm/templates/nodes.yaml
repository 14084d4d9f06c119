{{- $name := .Release.Name }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) }}
{{- fail "the release's name is that of its services: begin it with a letter, and use at most 45 letters, digits and hyphens" }}
{{- end }}
{{- /* No pod could start again with such a file. */}}
{{- range $setting, $node := .Values.settings }}
{{- $ordinal := toString $node | trimPrefix (print $name "-") | atoi }}
{{- $isNode := and (eq (toString $node) (print $name "-" $ordinal)) (ge $ordinal 0) (lt $ordinal (int $.Values.nodes)) }}
{{- if and (regexMatch "^JUMPGATE_(REDIS|DATABASE_[0-9]+)_PRIMARY$" $setting) (toString $node) (not $isNode) }}
{{- fail (printf "settings.%s is %v, but the nodes are %s-0 to %s-%d" $setting $node $name $name (sub $.Values.nodes 1)) }}
{{- end }}
{{- end }}
{{- if include "jumpgate.asksForCertificates" . }}
{{- if not .Values.tls.enabled }}
{{- fail "tls.clientCertificates needs tls.enabled" }}
{{- end }}
{{- /* An earlier node would ignore the variables, and let every client in. */}}
{{- range list .Values.image .Values.toolsImage .Values.backup.image }}
{{- if regexMatch ":v?0\\.[1-6]([.@-]|$)" (. | default "") }}
{{- fail "tls.clientCertificates needs images of 0.7.0 or later" }}
{{- end }}
{{- end }}
{{- end }}
{{- $hasHelpers := include "jumpgate.hasHelpers" . }}
{{- $memory := include "jumpgate.memory" . }}
{{- $hasVolumes := include "jumpgate.hasVolumes" . }}
{{- $machineSpread := include "jumpgate.machineSpread" . }}
{{- /* A node takes up to 65 % of its container for data. If that didn't fit, a stop of all pods would lose it. */}}
{{- $snapshotBytes := mulf (include "jumpgate.bytes" $memory) 0.65 }}
{{- if and $hasVolumes (not .Values.journal.enabled) (lt (include "jumpgate.bytes" .Values.journal.size | float64) $snapshotBytes) }}
{{- fail (printf "a volume of %s may be too small for the data of a node with %s: set journal.size=%s" .Values.journal.size $memory $memory) }}
{{- end }}
{{- $scheme := ternary ", scheme: HTTPS" "" .Values.tls.enabled }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodes }}
  # All nodes have to be up to found the cluster, so none may wait for another.
  podManagementPolicy: Parallel
  # With `partition`, a deleted pod always returns with the newest template, and needs no second restart.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {{ include "jumpgate.labels" . }}
  template:
    metadata:
      labels: {{ include "jumpgate.podLabels" (list . $name) }}
      annotations:
        # Of the part of cluster.toml that needs a restart. Nodes watch the file for the rest.
        checksum/configuration: {{ include "jumpgate.configuration" (list . dict) | sha256sum | trunc 16 | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      {{- if $hasHelpers }}
      serviceAccountName: {{ $name }}-nodes
      # Kubernetes copies each of the two names to the other. Only if both are here does an upgrade remove them with the account.
      serviceAccount: {{ $name }}-nodes
      {{- end }}
      # A stopping node ends within seconds, unless it has the last copy of some data. Then it waits until others have
      # copies: ten minutes suffice for 4 GiB at 100 Mbit/s.
      terminationGracePeriodSeconds: 600
      {{- include "jumpgate.pod" . | nindent 6 }}
      {{- if ne $machineSpread "none" }}
      affinity:
        podAntiAffinity:
          {{- if eq $machineSpread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "jumpgate.labels" . }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ include "jumpgate.labels" . }}
          {{- end }}
      {{- end }}
      {{- if ne .Values.spread.zones "none" }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.spread.zones "required") }}
          labelSelector:
            matchLabels: {{ include "jumpgate.labels" . }}
      {{- end }}
      {{- if $hasHelpers }}
      initContainers:
        {{- include "jumpgate.helpers" . | trim | nindent 8 }}
      {{- end }}
      containers:
        - name: jumpgate
          image: {{ .Values.image }}
          env:
            {{- include "jumpgate.variables" . | nindent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: gateway, containerPort: 7501, protocol: TCP}
            - {name: redis, containerPort: 6380, protocol: TCP}
            - {name: redis-sentinel, containerPort: 26379, protocol: TCP}
            - {name: redis-cluster, containerPort: 6379, protocol: TCP}
            - {name: stream, containerPort: 9501, protocol: TCP}
            - {name: pulse, containerPort: 8501, protocol: UDP}
          startupProbe:
            httpGet: {path: /healthz, port: gateway{{ $scheme }}}
            periodSeconds: 1
            {{- /* A node answers nothing while it reads its files. A restart would only begin that again. */}}
            failureThreshold: {{ ternary 60 3600 (empty $hasVolumes) }}
          # Ready once the pod has had all its copies; only then the next one is restarted. /readyz doesn't wait for
          # them.
          readinessProbe:
            httpGet: {path: /readyz/copies, port: gateway{{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
          # Gives services time to remove the pod before it stops. Remove this line on Kubernetes before 1.30.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          # Checks only the node's own threads: a node that waits for others must not be restarted.
          livenessProbe:
            httpGet: {path: /healthz, port: gateway{{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
          # A node takes 40 to 60 % of its limit for data.
          {{- if .Values.resources }}
          resources: {{ include "jumpgate.nodeResources" . }}
          {{- else }}
          resources:
            requests: {cpu: {{ quote .Values.cpu }}, memory: {{ $memory }}}
            limits: {memory: {{ $memory }}}
          {{- end }}
          {{- include "jumpgate.container" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/jumpgate, readOnly: true}
            - {name: secret, mountPath: /run/jumpgate, readOnly: true}
            {{- if .Values.auth.enabled }}
            - {name: auth, mountPath: /run/auth, readOnly: true}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /run/tls, readOnly: true}
            {{- end }}
            {{- if include "jumpgate.asksForCertificates" . }}
            - {name: client-tls, mountPath: /run/client-tls, readOnly: true}
            {{- end }}
            {{- if $hasVolumes }}
            - {name: journal, mountPath: /var/lib/jumpgate}
            {{- end }}
            {{- if (.Values.zones).enabled }}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - name: config
          configMap: {name: {{ $name }}}
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default (print $name "-secret") }}
            defaultMode: 0440 # with fsGroup: readable only by the program's group
        {{- if .Values.auth.enabled }}
        - name: auth
          secret: {secretName: {{ include "jumpgate.authSecret" . }}, defaultMode: 0440}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "jumpgate.tlsSecret" . }}, defaultMode: 0440}
        {{- end }}
        {{- if include "jumpgate.asksForCertificates" . }}
        - name: client-tls
          secret: {secretName: {{ include "jumpgate.clientTlsSecret" . }}, defaultMode: 0440}
        {{- end }}
        {{- if $hasHelpers }}
        {{- include "jumpgate.helperVolumes" . | nindent 8 }}
        {{- end }}
  {{- if $hasVolumes }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: journal}
      spec:
        {{- include "jumpgate.claim" .Values.journal | nindent 8 }}
  {{- end }}
