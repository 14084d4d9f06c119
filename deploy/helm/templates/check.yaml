{{- /*
Before an upgrade changes anything, the new image runs `jumpgate check` on the new file and variables. A hook can't mount what the
upgrade is about to make, so one Secret stands in for the chart's volumes. Nothing that is in it opens a node.
*/}}
{{- $values := values (.Values.settings | default dict) }}
{{- range .Values.extraEnv }}
{{- $values = append $values (.value | default "") }}
{{- end }}
{{- $lines := print "\n" (join "\n" $values) }}

{{- /*
The check would fail if a setting names a file that only the nodes can have: one that a webhook injects because of the pods'
annotations or labels, or one on a claim, which a node may hold. Other settings may depend on that one, so there is no check.
*/}}
{{- $lacksFiles := and (or .Values.podAnnotations .Values.podLabels) (contains "\n/" $lines) }}
{{- range $volume := .Values.extraVolumes }}
{{- range $.Values.extraVolumeMounts }}
{{- if and $volume.persistentVolumeClaim (eq .name $volume.name) (contains (print "\n" .mountPath) $lines) }}
{{- $lacksFiles = true }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Releases before 0.4.0 can't read the stand-in's token. */}}
{{- if and (not .Values.plainManifest) (not $lacksFiles) (ne (toString .Values.checkSettings) "false") (not (regexMatch ":v?0\\.[1-3]([.@-]|$)" .Values.image)) }}
{{- $name := print .Release.Name "-check" }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" "-5" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $tokens := list (print "stand-in read sha256:" (sha256sum $name)) }}
{{- if not .Values.auth.existingSecret }}
{{- $tokens = concat $tokens .Values.auth.tokens }}
{{- end }}
{{- $files := dict "cluster.toml" (include "jumpgate.configuration" (list . .Values.settings)) "secret" (sha256sum $name) "tokens" (join "\n" $tokens) "zone" "" }}
{{- if .Values.tls.enabled }}
{{- $authority := genCA "stand-in authority" 3650 }}
{{- $made := genSignedCert "stand-in" nil nil 3650 $authority }}
{{- $_ := merge $files (dict "tls.crt" $made.Cert "tls.key" $made.Key "ca.crt" $authority.Cert) }}
{{- end }}

{{- /* Of the user's volumes it gets only those that a setting names. */}}
{{- $variables := list }}
{{- range deepCopy (.Values.extraEnv | default list) }}
{{- range pick (.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" }}
{{- $_ := set . "optional" true }}
{{- end }}
{{- $variables = append $variables . }}
{{- end }}
{{- $mounts := list }}
{{- $mounted := list }}
{{- range $mount := .Values.extraVolumeMounts }}
{{- if contains (print "\n" $mount.mountPath) $lines }}
{{- $mounts = append $mounts $mount }}
{{- $mounted = append $mounted $mount.name }}
{{- end }}
{{- end }}
{{- $folders := list "/etc/jumpgate" "/run/jumpgate" }}
{{- range $folder, $isThere := dict "/run/auth" .Values.auth.enabled "/run/tls" .Values.tls.enabled "/run/client-tls" (include "jumpgate.asksForCertificates" .) "/run/zone" (.Values.zones).enabled }}
{{- if $isThere }}
{{- $folders = append $folders $folder }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
  annotations: {{ toJson $hook }}
data:
  {{- range $file, $text := $files }}
  {{ $file }}: {{ b64enc $text | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "-4" "helm.sh/hook-output-log-policy" "hook-failed") $hook | toJson }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ include "jumpgate.podLabels" (list . $name) }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "jumpgate.pod" . | nindent 6 }}
      containers:
        - name: jumpgate
          image: {{ .Values.image }}
          args: [check, --config, /etc/jumpgate/cluster.toml, --node, {{ .Release.Name }}-0]
          env:
            {{- include "jumpgate.variables" . | nindent 12 }}
            {{- range $variables }}
            - {{ toJson . }}
            {{- end }}
          {{- include "jumpgate.resources" (list . (.Values.jobs).resources) | nindent 10 }}
          {{- include "jumpgate.container" . | nindent 10 }}
          volumeMounts:
            {{- range $folders }}
            - {name: stand-in, mountPath: {{ . }}, readOnly: true}
            {{- end }}
            {{- if include "jumpgate.hasVolumes" . }}
            - {name: journal, mountPath: /var/lib/jumpgate}
            {{- end }}
            {{- range $mounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: stand-in
          secret: {secretName: {{ $name }}, defaultMode: 0440}
        {{- if include "jumpgate.hasVolumes" . }}
        - name: journal
          emptyDir: {}
        {{- end }}
        {{- range .Values.extraVolumes }}
        {{- if has .name $mounted }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
{{- end }}
