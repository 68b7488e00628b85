{{- if .Values.prometheusRule.enabled }}
{{- $name := include "georepl.name" . }}
{{- /* files/alerts.yml is a copy of examples/deploy/alerts.yml. A symbolic link would break in a copy of the chart. */}}
{{- $file := .Files.Get "files/alerts.yml" | required "files/alerts.yml is missing; copy the whole directory of the chart" }}
{{- $rules := (first (fromYaml $file).groups).rules }}
{{- $namespace := include "georepl.namespace" . }}
{{- $scope := printf "namespace=%q, service=%q" $namespace $name }}
{{- $labels := dict "namespace" $namespace "service" $name }}
{{- /* Each selector gets this release's pods, and each alert its name. */}}
{{- range $rules }}
  {{- $expr := regexReplaceAll `\b(georepl_\w+|up)\{` .expr (printf "${1}{%s, " $scope) }}
  {{- $expr = regexReplaceAll `\b(georepl_\w+)([^\w{]|$)` $expr (printf "${1}{%s}${2}" $scope) }}
  {{- if eq .alert "GeoreplLagHigh" }}
    {{- $expr = regexReplaceAll `[0-9]+$` $expr (int $.Values.prometheusRule.lagSeconds | toString) }}
  {{- end }}
  {{- $_ := set . "expr" $expr }}
  {{- $_ := merge .labels $labels }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "georepl.metadata" (dict "root" . "labels" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    - name: georepl
      rules: {{- toYaml $rules | nindent 8 }}
        # A pod that is not scheduled has no scrape target, so GeoreplDown misses it.
        - alert: GeoreplPodsMissing
          expr: (count(georepl_ready{ {{- $scope -}} }) or vector(0)) < {{ int .Values.shards }}
          for: 2m
          labels: {{ merge (dict "severity" "critical") $labels | toJson }}
          annotations:
            summary: "Prometheus has the metrics of only {{ "{{ $value }}" }} of the {{ int .Values.shards }} pods of {{ $namespace }}/{{ $name }}."
{{- end }}
