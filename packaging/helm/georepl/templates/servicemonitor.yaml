{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "georepl.metadata" (dict "root" . "labels" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "georepl.selector" . | nindent 6 }}
  endpoints:
    - port: http
      scheme: {{ ternary "http" "https" (empty (.Values.http.certificateSecret).name) }}
      interval: {{ .Values.serviceMonitor.interval }}
      # The alerts expect the job georepl, whatever the Service's name is.
      relabelings:
        - {action: replace, targetLabel: job, replacement: georepl}
      authorization:
        credentials:
          name: {{ include "georepl.tokenSecret" . | quote }}
          key: {{ .Values.http.tokenSecret.key | quote }}
      {{- with .Values.serviceMonitor.tlsConfig }}
      tlsConfig: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
