apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "jumpgate.labels" . }}
data:
  cluster.toml: |
    {{- include "jumpgate.configuration" (list . .Values.settings) | nindent 4 }}
