apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "georepl.name" . | quote }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "georepl.labels" . | nindent 4 }}
data:
  georepl.toml: | {{- include "georepl.config" . | trim | nindent 4 }}
