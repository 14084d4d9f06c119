{{- /* What is random is made once, and read back at each upgrade. Like the volumes, it outlasts `helm uninstall`. */}}
{{- define "jumpgate.secretHead" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{ include "jumpgate.labels" (first .) }}
  annotations: {helm.sh/resource-policy: keep}
{{- end }}

{{- if not .Values.existingSecret }}
{{- $name := print .Release.Name "-secret" }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
---
{{ include "jumpgate.secretHead" (list . $name) }}
data:
  secret: {{ $before.secret | default (randBytes 32 | sha256sum | b64enc) }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "jumpgate.authSecret" . }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $given := dict "password" .Values.auth.password }}
{{- $lines := list }}
---
{{ include "jumpgate.secretHead" (list . $name) }}
data:
  {{- range $key, $role := dict "password" "write" "admin-token" "admin" "read-token" "read" }}
  {{- $token := get $given $key | default (get $before $key | b64dec) | default (print "jgt_" (randBytes 32 | sha256sum)) }}
  {{- $lines = append $lines (printf "%s %s sha256:%s" $key $role (sha256sum $token)) }}
  {{ $key }}: {{ b64enc $token }}
  {{- end }}
  tokens: {{ concat $lines .Values.auth.tokens | join "\n" | b64enc }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "jumpgate.tlsSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- $authority := genCA (print .Release.Name " authority") 3650 }}
{{- $names := concat (include "jumpgate.hosts" . | splitList " ") (list (print "*." (include "jumpgate.nodes" .)) "localhost") }}
{{- $made := genSignedCert .Release.Name (list "127.0.0.1") $names 3650 $authority }}
{{- $data = dict "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) "ca.crt" (b64enc $authority.Cert) }}
{{- end }}
---
{{ include "jumpgate.secretHead" (list . $name) }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
