{{/* Whether the image's tag names a release before 0.6.0. */}}
{{- define "jumpgate.isEarlier" -}}
{{ ternary "yes" "" (regexMatch ":v?0\\.[1-5]([.@-]|$)" .Values.image) }}
{{- end }}

{{/* Matches the variables of the settings that a running node takes from its file. Its groups are the table and the key. */}}
{{- define "jumpgate.reloaded" -}}
^JUMPGATE_(?:(LIMITS)_(MEMORY|WHEN_FULL|EVICT_IN_DATABASES|CONNECTIONS)|(REDIS)_((?:TOKEN_)?PATIENCE|PRIMARY|KEYSPACE_EVENTS)|(CLUSTER)_(LOG_LEVEL)|(DATABASE_(?:[0-9]|1[0-5]))_(NAME|MEMORY|WHEN_FULL|QUEUES|PRIMARY))$
{{- end }}

{{/* cluster.toml, for a list of the chart and some `settings`. Of these it has the reloaded ones. Otherwise it has only what
every release knows: they refuse unknown settings, but only warn of unknown variables. */}}
{{- define "jumpgate.configuration" -}}
{{- $root := first . }}
{{- $pattern := include "jumpgate.reloaded" $root }}
{{- $tables := dict "cluster" (dict "name" "store") }}
{{- range $name, $value := last . }}
{{- if and (regexMatch $pattern $name) (not (include "jumpgate.isEarlier" $root)) (ne (toString $value) "") }}
{{- $table := regexReplaceAll $pattern $name "${1}${3}${5}${7}" | lower | replace "_" "." }}
{{- $key := regexReplaceAll $pattern $name "${2}${4}${6}${8}" | lower }}
{{- $_ := set $tables $table (set (get $tables $table | default dict) $key (ternary $value (int64 $value) (kindIs "string" $value))) }}
{{- end }}
{{- end }}
{{- range $table, $settings := $tables -}}
[{{ $table }}]
{{- range $key, $value := $settings }}
{{ $key }} = {{ toString $value | toJson }}
{{- end }}

{{ end -}}
[gateway]
hosts = [
{{- range include "jumpgate.hosts" $root | splitList " " }}
    {{ quote . }},
{{- end }}
]

[security]
secret_file = "/run/jumpgate/secret"
{{- range until (int $root.Values.nodes) }}
{{- $id := print $root.Release.Name "-" . }}
{{- $host := print $id "." (include "jumpgate.nodes" $root) }}

[[node]]
id = "{{ $id }}"
pulse = "{{ $host }}:8501"
stream = "{{ $host }}:9501"
gateway = "{{ $host }}:7501"
bind_pulse = "[::]:8501"
bind_stream = "[::]:9501"
bind_gateway = "[::]:7501"
{{- end }}
{{- end }}

{{/* The variables of a node, without `extraEnv`. `settings` of the values count more. */}}
{{- define "jumpgate.variables" -}}
{{- $all := dict "JUMPGATE_REDIS_STANDALONE" 6380 "JUMPGATE_REDIS_SENTINEL" 26379 "JUMPGATE_REDIS_CLUSTER" 6379 }}
{{- /* For `kubectl exec`. */}}
{{- $_ := set $all "JUMPGATE_URL" "http://127.0.0.1:7501" }}
{{- $memory := include "jumpgate.memory" . }}
{{- $mebibytes := mul (regexFind "[0-9]+" $memory) (ternary 1024 1 (hasSuffix "Gi" $memory)) }}
{{- /* Before 0.6.0, a node may have only 2 GiB by itself. This is "40%", which the first releases can't read. */}}
{{- $isEarlier := include "jumpgate.isEarlier" . }}
{{- if and (gt $mebibytes 5200) $isEarlier }}
{{- $_ := set $all "JUMPGATE_LIMITS_MEMORY" (print (div (mul (sub $mebibytes 48) 40) 100) "MiB") }}
{{- end }}
{{- if .Values.journal.enabled }}
{{- $_ := set $all "JUMPGATE_CLUSTER_JOURNAL" "/var/lib/jumpgate/journal" }}
{{- else if include "jumpgate.hasVolumes" . }}
{{- /* A node with a journal has its snapshot in this folder too, so turning the journal on or off loses none. */}}
{{- $_ := set $all "JUMPGATE_CLUSTER_KEEP" "/var/lib/jumpgate/journal" }}
{{- else if not (regexMatch ":v?0\\.[1-7]([.@-]|$)" .Values.image) }}
{{- /* Those releases would take it for a folder's name. */}}
{{- $_ := set $all "JUMPGATE_CLUSTER_KEEP" "off" }}
{{- end }}
{{- range .Values.extraEnv }}
{{- if eq .name "JUMPGATE_CLUSTER_KEEP" }}
{{- $_ := unset $all .name }}
{{- end }}
{{- end }}
{{- if eq (toString .Values.journal.sync) "always" }}
{{- if or (not .Values.journal.enabled) (regexMatch ":v?0\\.[1-6]([.@-]|$)" .Values.image) }}
{{- fail "journal.sync=always needs journal.enabled=true, and an image of 0.7.0 or later" }}
{{- end }}
{{- $_ := set $all "JUMPGATE_CLUSTER_SYNC" "always" }}
{{- end }}
{{- if (.Values.zones).enabled }}
{{- $_ := set $all "JUMPGATE_CLUSTER_ZONE_FILE" "/run/zone/zone" }}
{{- end }}
{{- if .Values.auth.enabled }}
{{- $_ := set $all "JUMPGATE_SECURITY_TOKENS_FILE" "/run/auth/tokens" }}
{{- $_ := set $all "JUMPGATE_TOKEN_FILE" "/run/auth/admin-token" }}
{{- else }}
{{- $_ := set $all "JUMPGATE_SECURITY_OPEN" "on" }}
{{- end }}
{{- if .Values.tls.enabled }}
{{- $_ := set $all "JUMPGATE_SECURITY_TLS_CERT" "/run/tls/tls.crt" }}
{{- $_ := set $all "JUMPGATE_SECURITY_TLS_KEY" "/run/tls/tls.key" }}
{{- $_ := set $all "JUMPGATE_SECURITY_TLS_AUTHORITY" "/run/tls/ca.crt" }}
{{- $_ := set $all "JUMPGATE_CACERT" "/run/tls/ca.crt" }}
{{- $_ := set $all "JUMPGATE_URL" (print "https://$(JUMPGATE_NODE)." (include "jumpgate.nodes" .) ":7501") }}
{{- end }}
{{- if include "jumpgate.asksForCertificates" . }}
{{- $_ := set $all "JUMPGATE_SECURITY_TLS_CLIENT_AUTHORITY" "/run/client-tls/ca.crt" }}
{{- $_ := set $all "JUMPGATE_SECURITY_TLS_CLIENT_CERTIFICATE" .Values.tls.clientCertificates }}
{{- $_ := set $all "JUMPGATE_CLIENT_CERT" "/run/client-tls/tls.crt" }}
{{- $_ := set $all "JUMPGATE_CLIENT_KEY" "/run/client-tls/tls.key" }}
{{- end }}
{{- if not $isEarlier }}
{{- $_ := set $all "JUMPGATE_CLUSTER_WATCH_CONFIG" "on" }}
{{- end }}
{{- range $name, $value := .Values.settings }}
{{- if or $isEarlier (not (regexMatch (include "jumpgate.reloaded" $) $name)) }}
{{- $_ := set $all $name (ternary $value (int64 $value) (kindIs "string" $value)) }}
{{- end }}
{{- end -}}
- name: JUMPGATE_NODE
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
{{- range $name, $value := $all }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
