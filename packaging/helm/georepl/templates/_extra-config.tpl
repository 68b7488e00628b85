{{/*
Prepares a table of extraConfig for TOML, in place. Helm reads every number of a values file as a float,
which the daemon refuses for an integer. TOML has no null, so a null removes its key.
*/}}
{{- define "georepl.normalize" -}}
{{- $table := . -}}
{{- range $key, $value := $table -}}
  {{- if kindIs "invalid" $value -}}
    {{- $_ := unset $table $key -}}
  {{- else if kindIs "map" $value -}}
    {{- include "georepl.normalize" $value -}}
    {{- if not $value }}{{ $_ := unset $table $key }}{{ end -}}
  {{- else if kindIs "slice" $value -}}
    {{- range $value }}{{ if kindIs "map" . }}{{ include "georepl.normalize" . }}{{ end }}{{ end -}}
  {{- else if and (kindIs "float64" $value) (eq (floor $value) $value) -}}
    {{- $_ := set $table $key (int64 $value) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
Adds the keys of the table `from` to the table `to`. `path` is the place of `from` in extraConfig.
`owned` has the keys that the chart sets, each with the value to use instead.
*/}}
{{- define "georepl.addKeys" -}}
{{- range $key, $value := .from -}}
  {{- with get ($.owned | default dict) $key -}}
    {{- fail (printf "extraConfig.%s%s conflicts with the chart's own setting; set the value %s instead" $.path $key .) -}}
  {{- end -}}
  {{- if has $key ($.regionOnly | default list) -}}
    {{- fail (printf "extraConfig.%s%s does not apply to a Pulsar source; remove it" $.path $key) -}}
  {{- end -}}
  {{- $_ := set $.to $key $value -}}
{{- end -}}
{{- end -}}

{{/* Takes the root and the chart's `config`, and adds extraConfig to that in place. */}}
{{- define "georepl.addExtraConfig" -}}
{{- $config := .config -}}
{{- $extra := .root.Values.extraConfig | default dict | deepCopy -}}
{{- include "georepl.normalize" $extra -}}

{{- include "georepl.addKeys" (dict "path" "" "to" $config "from" (omit $extra "remote" "rule" "http" "log" "limits")
  "owned" (dict "source" "source.address" "region" "source.address" "from_bookies" "source.fromBookies" "shard" "shards")
  "regionOnly" (list "listener" "retention" "autorecovery")) -}}
{{- include "georepl.addKeys" (dict "path" "log." "to" $config.log "from" $extra.log
  "owned" (dict "format" "log.format" "level" "log.level")) -}}
{{- include "georepl.addKeys" (dict "path" "limits." "to" $config.limits "from" $extra.limits
  "owned" (dict "memory" "memoryBudget")) -}}
{{- include "georepl.addKeys" (dict "path" "http." "to" $config.http "from" $extra.http
  "owned" (dict "listen" "http.host or http.port" "monitor_token" "http.tokenSecret"
    "cert" "http.certificateSecret" "key" "http.certificateSecret" "allow_plaintext" "http.allowPlaintext")) -}}
{{- range $key, $value := pick $config.http "token" "message_token" -}}
  {{- if not (include "georepl.isSecretReference" (dict "root" $.root "text" (toString $value))) -}}
    {{- fail (printf "extraConfig.http.%s would be stored in a ConfigMap; write file:/PATH for a file of extraVolumeMounts, or env:NAME for a variable of extraEnv" $key) -}}
  {{- end -}}
{{- end -}}

{{- $remote := include "georepl.remoteName" .root -}}
{{- range $name, $table := $extra.remote -}}
  {{- if not (and (eq $name $remote) (kindIs "map" $table)) -}}
    {{- fail (printf "extraConfig.remote.%s is not the table of this release's remote; put the keys in extraConfig.remote.%s, and install the chart again for another remote" $name $remote) -}}
  {{- end -}}
  {{- include "georepl.addKeys" (dict "path" (printf "remote.%s." $name) "to" (get $config.remote $name) "from" $table
    "owned" (dict "url" "remote.address" "subscriptions" "remote.subscriptions" "map" "remote.map"
      "policies" "remote.policies" "permissions" "remote.permissions" "shared_namespaces" "remote.sharedNamespaces"
      "bytes_per_second" "remote.bytesPerSecond" "messages_per_second" "remote.messagesPerSecond")) -}}
{{- end -}}

{{- /* All rules share `except`, so that GEOREPL_MATCH and GEOREPL_EXCEPT can select exactly the replicated topics. */ -}}
{{- $own := first $config.rule -}}
{{- $rules := list -}}
{{- range $index, $table := $extra.rule -}}
  {{- $rule := $own -}}
  {{- $owned := dict "to" "remote.address" "except" "except" -}}
  {{- if hasKey $table "match" -}}
    {{- $rule = pick $own "to" "except" "start" "forward" -}}
    {{- $rules = append $rules $rule -}}
  {{- else -}}
    {{- $owned = merge $owned (dict "start" "start" "forward" "forward") -}}
  {{- end -}}
  {{- include "georepl.addKeys" (dict "path" (printf "rule[%d]." $index) "to" $rule "from" $table
    "owned" $owned "regionOnly" (list "quarantine_after")) -}}
{{- end -}}
{{- $_ := set $config "rule" (append $rules $own) -}}
{{- end -}}

{{/* The patterns of all rules, one per line. */}}
{{- define "georepl.match" -}}
{{- $lines := list (join "\n" .Values.match) -}}
{{- range (.Values.extraConfig).rule -}}
  {{- with .match }}{{ $lines = append $lines (join "\n" .) }}{{ end -}}
{{- end -}}
{{- join "\n" $lines -}}
{{- end -}}

{{/* 15 s more than the daemon's shutdown_timeout, so that the kubelet does not kill a daemon that is still stopping. */}}
{{- define "georepl.gracePeriod" -}}
{{- $timeout := (.Values.extraConfig).shutdown_timeout | default "30s" | toString -}}
{{- $term := `[0-9]+(\.[0-9]+)? *[a-z]+` -}}
{{- $units := dict "ms" 0.001 "msec" 0.001 "millis" 0.001 "s" 1 "sec" 1 "secs" 1 "second" 1 "seconds" 1
  "m" 60 "min" 60 "mins" 60 "minute" 60 "minutes" 60 "h" 3600 "hr" 3600 "hrs" 3600 "hour" 3600 "hours" 3600
  "d" 86400 "day" 86400 "days" 86400 -}}
{{- $refusal := "extraConfig.shutdown_timeout needs a duration with the units ms, s, m, h or d, such as 90s" -}}
{{- if not (regexMatch (printf "^( *%s)+ *$" $term) $timeout) }}{{ fail $refusal }}{{ end -}}
{{- $seconds := 15 -}}
{{- range regexFindAll $term $timeout -1 -}}
  {{- $factor := regexFind `[a-z]+` . | get $units | required $refusal -}}
  {{- $seconds = addf $seconds (mulf (regexFind `[0-9.]+` .) $factor) -}}
{{- end -}}
{{- ceil $seconds | int64 -}}
{{- end -}}
