{{- if .Values.prometheusRule.enabled }}
{{- $name := include "georepl.name" . }}
{{- $rules := (.Files.Get "files/alerts.yml" | fromYaml).groups | first | dig "rules" nil | required "files/alerts.yml is missing; check the chart out with its symbolic links" }}
{{- range $rules }}
  {{- if eq .alert "GeoreplLagHigh" }}
    {{- $_ := regexReplaceAll `[0-9]+$` .expr (int $.Values.prometheusRule.lagSeconds | toString) | set . "expr" }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- merge (include "georepl.labels" . | fromYaml) .Values.prometheusRule.labels | toYaml | nindent 4 }}
spec:
  groups:
    - name: georepl
      rules: {{- toYaml $rules | nindent 8 }}
        # A pod that is not scheduled has no scrape target, so GeoreplDown misses it.
        - alert: GeoreplPodsMissing
          expr: (count(georepl_ready{namespace="{{ .Release.Namespace }}", service="{{ $name }}"}) or vector(0)) < {{ int .Values.shards }}
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: "Prometheus has the metrics of only {{ "{{ $value }}" }} of the {{ int .Values.shards }} pods of {{ .Release.Namespace }}/{{ $name }}."
{{- end }}
