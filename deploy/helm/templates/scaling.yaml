{{- /* The pod of a job. Takes the root, the command of `jumpgate kubernetes`, and the policy for restarts. */}}
{{- define "jumpgate.scalingPod" -}}
{{- $root := first . }}
{{- $name := $root.Release.Name -}}
metadata:
  labels: {{ include "jumpgate.podLabels" (list $root (print $name "-scaling")) }}
spec:
  restartPolicy: {{ index . 2 }}
  serviceAccountName: {{ $name }}-{{ ternary "shrink" "scaling" (eq (index . 1) "shrink") }}
  terminationGracePeriodSeconds: 1 # it has nothing to finish
  {{- include "jumpgate.pod" $root | nindent 2 }}
  containers:
    - name: {{ index . 1 }}
      image: {{ $root.Values.toolsImage | default $root.Values.image }}
      args: [kubernetes, {{ index . 1 }}, {{ $name }}, --nodes, {{ quote $root.Values.nodes }}, --timeout, 60s]
      env:
        {{- include "jumpgate.clientVariables" (list $root (include "jumpgate.nodes" $root) "admin-token") | nindent 8 }}
        {{- /* No option, because a toolsImage of 0.4.0 would refuse it. */}}
        - {name: CHART_HAS_VOLUMES, value: {{ include "jumpgate.hasVolumes" $root | empty | not | quote }}}
      {{- include "jumpgate.resources" (list $root ($root.Values.jobs).resources) | nindent 6 }}
      {{- include "jumpgate.container" $root | nindent 6 }}
      volumeMounts:
        - {name: client, mountPath: /run/client, readOnly: true}
  volumes:
    {{- include "jumpgate.clientVolume" (list $root "admin-token") | nindent 4 }}
{{- end }}

{{- /* The account of a job. Takes the root, its name, its rules, and its annotations. */}}
{{- define "jumpgate.account" -}}
{{- $root := first . }}
{{- $metadata := dict "name" (index . 1) "labels" (dict "app.kubernetes.io/name" $root.Release.Name) "annotations" (index . 3) | toJson -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $metadata }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $root.Release.Name }}]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  {{- range index . 2 }}
  - {{ . }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ index . 1 }}}
subjects:
  - {kind: ServiceAccount, name: {{ index . 1 }}, namespace: {{ quote $root.Release.Namespace }}}
{{- end }}

{{- if not .Values.plainManifest }}
{{- $name := .Release.Name }}
{{- $pods := list }}
{{- range until (int .Values.nodes) }}
{{- $pods = append $pods (print $name "-" .) }}
{{- end }}
{{- $deletes := "{apiGroups: [%q], resources: [%s], verbs: [delete], resourceNames: [%s]}" }}
{{- /* The hook of an earlier revision, which a rollback runs, has this account too. */}}
{{- $deletesGrow := printf $deletes "batch" "jobs" (print $name "-grow") }}
{{ include "jumpgate.account" (list . (print $name "-scaling") (list $deletesGrow (printf $deletes "" "pods" (join ", " $pods))) dict) }}
---
{{- /* The hook's account is a hook too, because Argo CD also runs the hook before the first install. */}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{ include "jumpgate.account" (list . (print $name "-shrink") (list $deletesGrow (printf $deletes "apps" "statefulsets" $name)) $hook) }}
---
# Moves the copies off the pods that will go. If it fails, Helm changes nothing.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-shrink
  labels: {{ include "jumpgate.labels" . }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    {{- include "jumpgate.scalingPod" (list . "shrink" "Never") | nindent 4 }}
---
# Adds new nodes, and replaces pods that can't start with an earlier template. It is no hook: with --wait, a hook would run
# only when all pods are ready, which they are only after this. The job above deletes it, so it runs again after each change.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-grow
  labels: {{ include "jumpgate.labels" . }}
spec:
  backoffLimit: 100
  template:
    {{- include "jumpgate.scalingPod" (list . "grow" "OnFailure") | nindent 4 }}
{{- end }}
