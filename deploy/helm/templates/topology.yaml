{{- /* `zones` and `primaryService`. Each adds a helper to the nodes' pods. Only the helpers get the account's token. */}}
{{- define "jumpgate.hasHelpers" -}}
{{ if or (.Values.zones).enabled (.Values.primaryService).enabled }}yes{{ end }}
{{- end }}

{{- /* What both helpers have. It ends in the list of their mounts. */}}
{{- define "jumpgate.helper" -}}
image: {{ .Values.toolsImage | default .Values.image }}
{{ include "jumpgate.container" . }}
volumeMounts:
  - {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}

{{- define "jumpgate.helpers" -}}
{{- if (.Values.zones).enabled }}
- name: zone
  args: [kubernetes, zone, $(MACHINE), /run/zone/zone]
  env:
    - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
  {{- include "jumpgate.resources" (list . .Values.zones.resources) | nindent 2 }}
  {{- include "jumpgate.helper" . | nindent 2 }}
    - {name: zone, mountPath: /run/zone}
{{- end }}
{{- if (.Values.primaryService).enabled }}
- name: label
  # It runs beside the node, and ends after it. If it ended first, a pod that is being deleted would get no more connections.
  restartPolicy: Always
  args: [kubernetes, label, $(POD), --db, {{ int .Values.primaryService.database | quote }}]
  env:
    - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    {{- include "jumpgate.clientVariables" (list . (include "jumpgate.nodes" .) "read-token") | nindent 4 }}
  {{- include "jumpgate.resources" (list . .Values.primaryService.resources) | nindent 2 }}
  {{- include "jumpgate.helper" . | nindent 2 }}
    - {name: client, mountPath: /run/client, readOnly: true}
{{- end }}
{{- end }}

{{- define "jumpgate.helperVolumes" -}}
- name: account
  projected:
    defaultMode: 0440
    sources:
      - serviceAccountToken: {path: token}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- if (.Values.zones).enabled }}
- name: zone
  emptyDir: {} # on the disk, so that it outlasts a reboot
{{- end }}
{{- if (.Values.primaryService).enabled }}
{{ include "jumpgate.clientVolume" (list . "read-token") }}
{{- end }}
{{- end }}

{{- /* Gives the nodes' account one rule. Takes the root, Role or ClusterRole, its name, and the rule. */}}
{{- define "jumpgate.helperRole" -}}
{{- $root := first . }}
{{- $metadata := dict "name" (index . 2) "labels" (dict "app.kubernetes.io/name" $root.Release.Name) | toJson -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 1 }}
metadata: {{ $metadata }}
rules:
  - {{ last . | toJson }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ index . 1 }}Binding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ index . 1 }}, name: {{ index . 2 | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ $root.Release.Name }}-nodes, namespace: {{ quote $root.Release.Namespace }}}
{{- end }}

{{- $name := .Release.Name }}
{{- if include "jumpgate.hasHelpers" . }}
{{- if include "jumpgate.isEarlier" (dict "Values" (dict "image" (.Values.toolsImage | default .Values.image))) }}
{{- fail "zones and primaryService need an image or a toolsImage of 0.6.0 or later" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-nodes
  labels: {{ include "jumpgate.labels" . }}
{{- end }}
{{- if (.Values.zones).enabled }}
---
{{- $rule := dict "apiGroups" (list "") "resources" (list "nodes") "verbs" (list "get") }}
{{ include "jumpgate.helperRole" (list . "ClusterRole" (print "jumpgate-zones." .Release.Namespace "." $name) $rule) }}
{{- end }}
{{- if (.Values.primaryService).enabled }}
---
{{- $pods := list }}
{{- range until (int .Values.nodes) }}
{{- $pods = append $pods (print $name "-" .) }}
{{- end }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "get" "patch") "resourceNames" $pods }}
{{ include "jumpgate.helperRole" (list . "Role" (print $name "-nodes") $rule) }}
{{- end }}
