apiVersion: v1
kind: Service
metadata: {{- include "georepl.metadata" (dict "root" .) | nindent 2 }}
spec:
  clusterIP: None
  # The status page and the metrics say why a pod is not ready.
  publishNotReadyAddresses: true
  selector: {{- include "georepl.selector" . | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.http.port }}, targetPort: http}
