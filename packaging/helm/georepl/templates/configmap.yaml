apiVersion: v1
kind: ConfigMap
metadata: {{- include "georepl.metadata" (dict "root" .) | nindent 2 }}
data:
  georepl.toml: | {{- include "georepl.config" . | trim | nindent 4 }}
