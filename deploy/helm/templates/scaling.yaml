{{- /* The pod of a job. Takes the root, the command of `jumpgate kubernetes`, and the policy for restarts. */}}
{{- define "jumpgate.scalingPod" -}}
{{- $root := first . }}
{{- $name := $root.Release.Name -}}
metadata:
  labels: {app.kubernetes.io/name: {{ $name }}-scaling}
spec:
  restartPolicy: {{ index . 2 }}
  serviceAccountName: {{ $name }}-scaling
  terminationGracePeriodSeconds: 1 # it has nothing to finish
  {{- include "jumpgate.pod" $root | nindent 2 }}
  containers:
    - name: {{ index . 1 }}
      image: {{ $root.Values.toolsImage | default $root.Values.image }}
      args: [kubernetes, {{ index . 1 }}, {{ $name }}, --nodes, {{ quote $root.Values.nodes }}, --timeout, 60s]
      env:
        {{- include "jumpgate.clientVariables" (list $root (include "jumpgate.nodes" $root) "admin-token") | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      {{- include "jumpgate.container" $root | nindent 6 }}
      volumeMounts:
        - {name: client, mountPath: /run/client, readOnly: true}
  volumes:
    {{- include "jumpgate.clientVolume" (list $root "admin-token") | nindent 4 }}
{{- end }}

{{- if not .Values.plainManifest }}
{{- $name := .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-scaling
  labels: {{ include "jumpgate.labels" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-scaling
  labels: {{ include "jumpgate.labels" . }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}]}
  - {apiGroups: [batch], resources: [jobs], verbs: [delete], resourceNames: [{{ $name }}-grow]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods]
    verbs: [delete]
    resourceNames:
      {{- range until (int .Values.nodes) }}
      - {{ $name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-scaling
  labels: {{ include "jumpgate.labels" . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-scaling}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-scaling, namespace: {{ quote .Release.Namespace }}}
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
# Adds new nodes. It is no hook: with --wait, a hook would run only when their pods are ready, which they are only after this.
# The job above deletes it, so it runs again after each change.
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
