{{- if not .Values.http.tokenSecret.name }}
{{- $name := include "georepl.tokenSecret" . }}
{{- $key := .Values.http.tokenSecret.key }}
{{- $installed := lookup "v1" "Secret" (include "georepl.namespace" .) $name }}
apiVersion: v1
kind: Secret
metadata: {{- include "georepl.metadata" (dict "root" . "name" $name) | nindent 2 }}
data:
  {{ $key | quote }}: {{ dig "data" $key (randAlphaNum 40 | b64enc) $installed | quote }}
{{- end }}
