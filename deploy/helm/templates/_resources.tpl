{{/* Takes a processor time such as 250m or 1.5. */}}
{{- define "jumpgate.millicores" -}}
{{ mulf (toString . | trimSuffix "m") (ternary 1 1000 (toString . | hasSuffix "m")) }}
{{- end }}

{{/* Takes a size such as 1Gi or 500M. */}}
{{- define "jumpgate.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[kKMGT]i?$" (toString .) -}}
{{ mulf (toString . | trimSuffix $unit) (get $units $unit) }}
{{- end }}

{{/* The limit of a node's container. */}}
{{- define "jumpgate.memory" -}}
{{ ((.Values.resources).limits).memory | default .Values.memory }}
{{- end }}

{{/* The resources of a node's container, as JSON. */}}
{{- define "jumpgate.nodeResources" -}}
{{- $memory := include "jumpgate.memory" . }}
{{- /* Kubernetes refuses a request above its limit. */}}
{{- $limit := ((.Values.resources).limits).cpu | default .Values.cpu }}
{{- $isLower := lt (include "jumpgate.millicores" $limit | float64) (include "jumpgate.millicores" .Values.cpu | float64) }}
{{- $requests := dict "cpu" (ternary $limit .Values.cpu $isLower | toString) "memory" $memory }}
{{- $usual := dict "requests" $requests "limits" (dict "memory" $memory) -}}
{{ mergeOverwrite $usual (.Values.resources | default dict) | toJson }}
{{- end }}

{{/* Whether a node's container has the class Guaranteed: it requests its limits, of processor time and of memory. */}}
{{- define "jumpgate.isGuaranteed" -}}
{{- $node := include "jumpgate.nodeResources" . | fromJson }}
{{- if and $node.limits.cpu $node.requests.cpu $node.requests.memory }}
{{- $hasCpu := eq (include "jumpgate.millicores" $node.requests.cpu) (include "jumpgate.millicores" $node.limits.cpu) }}
{{- $hasMemory := eq (include "jumpgate.bytes" $node.requests.memory) (include "jumpgate.bytes" $node.limits.memory) }}
{{- if and $hasCpu $hasMemory }}yes{{ end }}
{{- end }}
{{- end }}

{{/*
The resources of any other container. Takes the root, those of the values, and optionally the defaults that differ from a small
container's. One container without limits would cost its whole pod the class Guaranteed, so the defaults follow the nodes' class.
*/}}
{{- define "jumpgate.resources" -}}
{{- $usual := dict "memoryRequest" "32Mi" "memoryLimit" "128Mi" "cpuLimit" "100m" }}
{{- if eq (len .) 3 }}
{{- $usual = last . }}
{{- end }}
{{- if index . 1 -}}
resources: {{ index . 1 | toJson }}
{{- else if include "jumpgate.isGuaranteed" (first .) -}}
resources:
  requests: {cpu: {{ $usual.cpuLimit }}, memory: {{ $usual.memoryLimit }}}
  limits: {cpu: {{ $usual.cpuLimit }}, memory: {{ $usual.memoryLimit }}}
{{- else -}}
resources:
  requests: {cpu: 10m, memory: {{ $usual.memoryRequest }}}
  limits: {memory: {{ $usual.memoryLimit }}}
{{- end }}
{{- end }}
