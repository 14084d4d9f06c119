{{- /*
What is random is made once, and read back at each upgrade. Like the volumes, it outlasts `helm uninstall`.
Each of $proposals has a Secret, and the keys in it whose values are random.
*/}}
{{- $proposals := list }}

{{- if not .Values.existingSecret }}
{{- $name := print .Release.Name "-secret" }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $data := dict "secret" ($before.secret | default (randBytes 32 | sha256sum | b64enc)) }}
{{- $proposals = append $proposals (dict "name" $name "secret" (dict "data" $data) "random" (list "secret")) }}
{{- end }}

{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
{{- $name := include "jumpgate.authSecret" . }}
{{- $before := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $given := dict "password" .Values.auth.password }}
{{- $data := dict }}
{{- $lines := list }}
{{- $random := list }}
{{- range $key, $role := dict "password" "write" "admin-token" "admin" "read-token" "read" }}
{{- $token := get $given $key | default (get $before $key | b64dec) | default (print "jgt_" (randBytes 32 | sha256sum)) }}
{{- $_ := set $data $key (b64enc $token) }}
{{- $lines = append $lines (printf "%s %s sha256:%s" $key $role (sha256sum $token)) }}
{{- $random = ternary (append $random $key) $random (empty (get $given $key)) }}
{{- end }}
{{- $_ := set $data "tokens" (concat $lines .Values.auth.tokens | join "\n" | b64enc) }}
{{- $proposals = append $proposals (dict "name" $name "secret" (dict "data" $data) "random" $random) }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "jumpgate.tlsSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- $authority := genCA (print .Release.Name " authority") 3650 }}
{{- $names := concat (include "jumpgate.hosts" . | splitList " ") (list (print "*." (include "jumpgate.nodes" .)) "localhost") }}
{{- /* The certificate stays, and that service may be turned on later. */}}
{{- $names = concat $names (include "jumpgate.serviceNames" (list . "-primary") | splitList " ") | uniq }}
{{- $made := genSignedCert .Release.Name (list "127.0.0.1") $names 3650 $authority }}
{{- $data = dict "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) "ca.crt" (b64enc $authority.Cert) }}
{{- end }}
{{- $proposals = append $proposals (dict "name" $name "secret" (dict "type" "kubernetes.io/tls" "data" $data) "random" (keys $data)) }}
{{- end }}

{{- if and (include "jumpgate.asksForCertificates" .) (not .Values.tls.existingClientSecret) }}
{{- $name := include "jumpgate.clientTlsSecret" . }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- $authority := genCA (print .Release.Name " client authority") 3650 }}
{{- $made := genSignedCert (print .Release.Name " client") nil nil 3650 $authority }}
{{- $data = dict "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) "ca.crt" (b64enc $authority.Cert) }}
{{- end }}
{{- $proposals = append $proposals (dict "name" $name "secret" (dict "type" "kubernetes.io/tls" "data" $data) "random" (keys $data)) }}
{{- end }}

{{- /* Argo CD renders with `helm template`, which can't read anything back: even the list of Secrets is nothing. A hook stores them then. */}}
{{- $needsHook := and $proposals (not .Values.plainManifest) (not (lookup "v1" "Secret" .Release.Namespace "")) }}
{{- $annotations := dict "helm.sh/resource-policy" "keep" }}
{{- if $needsHook }}
{{- /* For Secrets that Argo CD has made itself, from an earlier chart. */}}
{{- $annotations = merge $annotations (dict "argocd.argoproj.io/sync-options" "Prune=false" "argocd.argoproj.io/compare-options" "IgnoreExtraneous") }}
{{- end }}
{{- $names := list }}
{{- range $proposals }}
{{- $names = append $names .name }}
{{- $metadata := dict "name" .name "labels" (dict "app.kubernetes.io/name" $.Release.Name) "annotations" $annotations }}
{{- $_ := merge .secret (dict "apiVersion" "v1" "kind" "Secret" "metadata" $metadata) }}
{{- if not $needsHook }}
---
{{ toYaml .secret }}
{{- end }}
{{- end }}

{{- if $needsHook }}
---
# Argo CD leaves hooks out when it compares. This copy of the given values lets a changed password start a sync.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-given
  labels: {{ include "jumpgate.labels" . }}
data:
  auth: {{ pick .Values.auth "password" "tokens" | toJson | b64enc }}
{{- $name := print .Release.Name "-proposed" }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-3" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $changes := printf "{apiGroups: [%q], resources: [secrets], verbs: [get, patch], resourceNames: [%s]}" "" (join ", " $names) }}
---
{{ include "jumpgate.account" (list . $name (list `{apiGroups: [""], resources: [secrets], verbs: [create]}` $changes) $hook) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
  annotations: {{ toJson $hook }}
data:
  secrets.json: {{ toJson $proposals | b64enc }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "-2") $hook | toJson }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{ include "jumpgate.podLabels" (list . $name) }}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      {{- include "jumpgate.pod" . | nindent 6 }}
      containers:
        - name: secrets
          image: {{ .Values.toolsImage | default .Values.image }}
          args: [kubernetes, secrets, /run/proposed/secrets.json]
          {{- include "jumpgate.resources" (list . (.Values.jobs).resources) | nindent 10 }}
          {{- include "jumpgate.container" . | nindent 10 }}
          volumeMounts:
            - {name: proposed, mountPath: /run/proposed, readOnly: true}
      volumes:
        - name: proposed
          secret: {secretName: {{ $name }}, defaultMode: 0440}
{{- end }}
