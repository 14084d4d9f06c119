{{/* The label of the nodes' pods, and of all that belongs to them. It is the selector, which can never change. */}}
{{- define "jumpgate.labels" -}}
{app.kubernetes.io/name: {{ .Release.Name }}}
{{- end }}

{{/* The headless service. Redis clients are sent to the names below it, so these must resolve in other namespaces. */}}
{{- define "jumpgate.nodes" -}}
{{ .Release.Name }}-nodes{{ if or .Values.tls.enabled (not .Values.plainManifest) }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}{{ end }}
{{- end }}

{{/* The names of one service, with spaces between them. Takes the root, and what follows the release's name. */}}
{{- define "jumpgate.serviceNames" -}}
{{- $root := first . }}
{{- $service := print $root.Release.Name (last .) }}
{{- $inside := print $service "." $root.Release.Namespace }}
{{- list $service $inside (print $inside ".svc") (print $inside ".svc." $root.Values.clusterDomain) | join " " }}
{{- end }}

{{/* The names by which clients reach the services, with spaces between them. */}}
{{- define "jumpgate.hosts" -}}
{{- $hosts := list }}
{{- range concat (list "" "-reads") ((.Values.primaryService).enabled | default false | ternary (list "-primary") list) }}
{{- $hosts = append $hosts (include "jumpgate.serviceNames" (list $ .)) }}
{{- end }}
{{- concat $hosts .Values.hosts | join " " }}
{{- end }}

{{- define "jumpgate.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "jumpgate.authSecret" -}}
{{ .Values.auth.existingSecret | default (print .Release.Name "-auth") }}
{{- end }}

{{- define "jumpgate.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print .Release.Name "-tls") }}
{{- end }}

{{/* Whether the nodes ask clients for certificates. */}}
{{- define "jumpgate.asksForCertificates" -}}
{{ if ne (.Values.tls.clientCertificates | default "none") "none" }}yes{{ end }}
{{- end }}

{{- define "jumpgate.clientTlsSecret" -}}
{{ .Values.tls.existingClientSecret | default (print .Release.Name "-client-tls") }}
{{- end }}

{{/* The labels of a pod. Takes the root and the name in its selector. A node's pod begins in the primary's service. */}}
{{- define "jumpgate.podLabels" -}}
{{- $root := first . }}
{{- $labels := omit ($root.Values.podLabels | default dict) "app.kubernetes.io/name" }}
{{- if and ($root.Values.primaryService).enabled (eq (last .) $root.Release.Name) }}
{{- $_ := set $labels "jumpgate/in-primary-service" "true" }}
{{- end -}}
{app.kubernetes.io/name: {{ last . }}{{ range $name, $value := $labels }}, {{ quote $name }}: {{ quote $value }}{{ end }}}
{{- end }}

{{/* What the specs of all pods have. `helm upgrade --reuse-values` lacks the defaults of newer values, so those stand here. */}}
{{- define "jumpgate.pod" -}}
enableServiceLinks: false # its JUMPGATE_… variables would be taken for settings
{{- if .Values.podSecurityContext }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- else }}
securityContext:
  runAsNonRoot: true
  {{- /* OpenShift gives each namespace its own IDs, and refuses others. */}}
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* What all containers have. */}}
{{- define "jumpgate.container" -}}
{{- if .Values.securityContext -}}
securityContext: {{ toJson .Values.securityContext }}
{{- else -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
{{- with .Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{/* The variables of a pod that is a client of the nodes. Takes the root, the host to ask, and the key of its token. */}}
{{- define "jumpgate.clientVariables" -}}
{{- $root := index . 0 -}}
- {name: JUMPGATE_URL, value: "{{ include "jumpgate.scheme" $root }}://{{ index . 1 }}:7501"}
{{- if $root.Values.auth.enabled }}
- {name: JUMPGATE_TOKEN_FILE, value: /run/client/{{ index . 2 }}}
{{- end }}
{{- if $root.Values.tls.enabled }}
- {name: JUMPGATE_CACERT, value: /run/client/ca.crt}
{{- end }}
{{- if include "jumpgate.asksForCertificates" $root }}
- {name: JUMPGATE_CLIENT_CERT, value: /run/client/tls.crt}
- {name: JUMPGATE_CLIENT_KEY, value: /run/client/tls.key}
{{- end }}
{{- end }}

{{/*
The volume for /run/client. Takes the root and the keys of the tokens. The secrets are optional, because a hook runs before the
upgrade that makes them.
*/}}
{{- define "jumpgate.clientVolume" -}}
{{- $root := first . -}}
- name: client
  {{- if or $root.Values.auth.enabled $root.Values.tls.enabled }}
  projected:
    defaultMode: 0440
    sources:
      {{- if $root.Values.auth.enabled }}
      - secret:
          name: {{ include "jumpgate.authSecret" $root }}
          optional: true
          items:
            {{- range rest . }}
            - {key: {{ . }}, path: {{ . }}}
            {{- end }}
      {{- end }}
      {{- if $root.Values.tls.enabled }}
      - secret:
          name: {{ include "jumpgate.tlsSecret" $root }}
          optional: true
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
      {{- if include "jumpgate.asksForCertificates" $root }}
      - secret:
          name: {{ include "jumpgate.clientTlsSecret" $root }}
          optional: true
          items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
      {{- end }}
  {{- else }}
  emptyDir: {}
  {{- end }}
{{- end }}

{{/*
The spec of the pods that run already, as JSON; empty for a new installation, and for `helm template`, which can't look. A
StatefulSet is missing for a while when its claims change, and then a pod tells.
*/}}
{{- define "jumpgate.runningPod" -}}
{{- $spec := dig "spec" "template" "spec" dict (lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name) }}
{{- if and (not $spec) .Release.IsUpgrade }}
{{- $spec = dig "spec" dict (lookup "v1" "Pod" .Release.Namespace (print .Release.Name "-0")) }}
{{- end }}
{{- if $spec }}{{ toJson $spec }}{{ end }}
{{- end }}

{{/* Whether each node has a volume. It is called `journal` even without one, because a claim's name can never change. */}}
{{- define "jumpgate.hasVolumes" -}}
{{- $running := include "jumpgate.runningPod" . }}
{{- $wanted := toString .Values.volumes }}
{{- if or .Values.journal.enabled (eq $wanted "true") -}}
yes
{{- else if and (ne $wanted "false") (or (not $running) (contains `{"mountPath":"/var/lib/jumpgate","name":"journal"}` $running)) -}}
yes
{{- end }}
{{- end }}

{{/* Whether each node needs a machine of its own: required, preferred or none. */}}
{{- define "jumpgate.machineSpread" -}}
{{- $running := include "jumpgate.runningPod" . }}
{{- $rules := dig "affinity" "podAntiAffinity" dict ($running | default "{}" | fromJson) }}
{{- if ne .Values.spread.machines "auto" -}}
{{ .Values.spread.machines }}
{{- else if or (not $running) $rules.requiredDuringSchedulingIgnoredDuringExecution -}}
required
{{- else -}}
{{ ternary "preferred" "none" (hasKey $rules "preferredDuringSchedulingIgnoredDuringExecution") }}
{{- end }}
{{- end }}

{{/* The spec of a volume claim. Takes `journal` or `backup` of the values. */}}
{{- define "jumpgate.claim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .size }}}}
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
