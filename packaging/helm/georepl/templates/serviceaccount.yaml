{{- if (.Values.serviceAccount).create }}
{{- $name := include "georepl.serviceAccountName" . }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "georepl.metadata" (dict "root" . "name" $name "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: {{ .Values.serviceAccount.automount | default false }}
{{- end }}
