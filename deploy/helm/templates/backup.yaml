{{- if .Values.backup.enabled }}
{{- $name := print .Release.Name "-backup" }}
{{- if not .Values.backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "jumpgate.claim" .Values.backup | nindent 2 }}
{{- end }}
---
# Unlike that of a CronJob, this pod is always there, so a restore is one `kubectl exec`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ include "jumpgate.labels" . }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: {{ $name }}}
  template:
    metadata:
      labels: {{ include "jumpgate.podLabels" (list . $name) }}
    spec:
      automountServiceAccountToken: false
      {{- include "jumpgate.pod" . | nindent 6 }}
      containers:
        - name: backup
          image: {{ .Values.backup.image | default .Values.toolsImage | default .Values.image }}
          args: [backup, /backups, --every, {{ .Values.backup.every }}, --retain, {{ quote .Values.backup.retain }}{{ with .Values.backup.then }}, --then, {{ quote . }}{{ end }}]
          env:
            {{- /* A restore has to write. */}}
            {{- include "jumpgate.clientVariables" (list . .Release.Name "password") | nindent 12 }}
            - {name: TMPDIR, value: /backups}
            {{- range .Values.backup.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- $usual := dict "memoryRequest" "64Mi" "memoryLimit" (include "jumpgate.memory" .) "cpuLimit" "500m" }}
          {{- include "jumpgate.resources" (list . .Values.backup.resources $usual) | nindent 10 }}
          {{- include "jumpgate.container" . | nindent 10 }}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: client, mountPath: /run/client, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: {{ .Values.backup.existingClaim | default $name }}}
        {{- include "jumpgate.clientVolume" (list . "password") | nindent 8 }}
{{- end }}
