{{/*
The Secrets of one cluster, as YAML: for each option of its address, the Secret's name and key.
The pod has each in /etc/georepl/SIDE-OPTION.
*/}}
{{- define "georepl.clusterSecrets" -}}
{{- $certificate := (.clientCertificateSecret).name -}}
{{- $all := dict
  "token" .tokenSecret
  "ca" .caSecret
  "cert" (dict "name" $certificate "key" "tls.crt")
  "key" (dict "name" $certificate "key" "tls.key")
  "oauth2-credentials" .oauth2Secret -}}
{{- $set := dict -}}
{{- range $option, $secret := $all -}}
  {{- if ($secret).name }}{{ $_ := set $set $option $secret }}{{ end -}}
{{- end -}}
{{- toYaml $set -}}
{{- end -}}

{{/*
Takes the root and a text. Returns "true" if the text refers to a secret that the pod can have:
a file by its absolute path, or a variable of extraEnv or extraEnvFrom.
*/}}
{{- define "georepl.isSecretReference" -}}
{{- $isReference := hasPrefix "file:/" .text -}}
{{- if and (hasPrefix "env:" .text) .root.Values.extraEnvFrom }}{{ $isReference = true }}{{ end -}}
{{- range .root.Values.extraEnv -}}
  {{- if eq $.text (printf "env:%s" .name) }}{{ $isReference = true }}{{ end -}}
{{- end -}}
{{- if $isReference }}true{{ end -}}
{{- end -}}

{{/* The address of "source" or "remote", with its Secrets. An error never repeats it, because it may have a token. */}}
{{- define "georepl.address" -}}
{{- $cluster := get .root.Values .side -}}
{{- $side := .side -}}
{{- if not (regexMatch `^pulsar(\+ssl)?://[^?#]+\?([^#]*&)?admin=[^#]+#[^#?&]+$` $cluster.address) -}}
  {{- fail (printf "%s.address needs the service URL, the admin URL and the cluster's name, as in pulsar://host:6650?admin=http://host:8080#name" $side) -}}
{{- end -}}
{{- range regexFindAll `[?&](token|ca|cert|key|oauth2-credentials)=[^&#]*` $cluster.address -1 -}}
  {{- if not (include "georepl.isSecretReference" (dict "root" $.root "text" (regexReplaceAll `^[^=]*=` . ""))) -}}
    {{- fail (printf "%s.address has a secret, a local file or a variable that extraEnv lacks; put it in a Secret, and name that in %s.tokenSecret, caSecret, clientCertificateSecret or oauth2Secret" $side $side) -}}
  {{- end -}}
{{- end -}}
{{- $parts := splitList "#" $cluster.address -}}
{{- first $parts | trimSuffix "&" -}}
{{- range $option, $_ := include "georepl.clusterSecrets" $cluster | fromYaml -}}
  &{{ $option }}=file:/etc/georepl/{{ $side }}-{{ $option }}
{{- end -}}
#{{ last $parts }}
{{- end -}}

{{- define "georepl.memoryBudget" -}}
{{- if .Values.memoryBudget -}}
  {{- .Values.memoryBudget -}}
{{- else -}}
  {{- $limit := dig "limits" "memory" "" (.Values.resources | default dict) | toString -}}
  {{- $unit := regexFind `[A-Za-z]+$` $limit -}}
  {{- $factor := get (dict "M" 1e6 "G" 1e9 "Mi" 1048576 "Gi" 1073741824) $unit | default 0 -}}
  {{- $mebibytes := divf (mulf (trimSuffix $unit $limit) $factor) 1048576 | int -}}
  {{- if lt $mebibytes 512 -}}
    {{- fail "write resources.limits.memory with the unit M, Mi, G or Gi, and make it at least 512Mi; or set memoryBudget" -}}
  {{- end -}}
  {{- div $mebibytes 4 }}MiB
{{- end -}}
{{- end -}}

{{/* The daemon's configuration file. It is the same for all shards. */}}
{{- define "georepl.config" -}}
{{- $values := .Values -}}
{{- $name := include "georepl.remoteName" . -}}
{{- $config := dict "source" (include "georepl.address" (dict "root" . "side" "source")) -}}
{{- with $values.source.fromBookies }}{{ $_ := set $config "from_bookies" . }}{{ end -}}

{{- $remote := dict
  "url" (include "georepl.address" (dict "root" . "side" "remote"))
  "policies" $values.remote.policies
  "permissions" (and $values.remote.policies $values.remote.permissions) -}}
{{- with $values.remote.subscriptions }}{{ $_ := set $remote "subscriptions" . }}{{ end -}}
{{- with and $values.remote.policies $values.remote.sharedNamespaces }}{{ $_ := set $remote "shared_namespaces" . }}{{ end -}}
{{- with $values.remote.map }}{{ $_ := set $remote "map" . }}{{ end -}}
{{- with $values.remote.bytesPerSecond }}{{ $_ := set $remote "bytes_per_second" . }}{{ end -}}
{{- with $values.remote.messagesPerSecond }}{{ $_ := set $remote "messages_per_second" (int64 .) }}{{ end -}}
{{- $_ := set $config "remote" (dict $name $remote) -}}

{{- if not $values.match }}{{ fail "match needs a topic pattern, such as shop/*" }}{{ end -}}
{{- $rule := dict "match" $values.match "to" $name "start" $values.start "forward" $values.forward -}}
{{- with $values.except }}{{ $_ := set $rule "except" . }}{{ end -}}
{{- $_ := set $config "rule" (list $rule) -}}

{{- $http := dict
  "listen" (printf "%s:%d" $values.http.host (int $values.http.port))
  "monitor_token" "file:/etc/georepl/http-token" -}}
{{- if ($values.http.certificateSecret).name -}}
  {{- $_ := merge $http (dict "cert" "file:/etc/georepl/http-cert" "key" "file:/etc/georepl/http-key") -}}
{{- else if $values.http.allowPlaintext -}}
  {{- $_ := set $http "allow_plaintext" true -}}
{{- else -}}
  {{- fail "the monitoring token would cross the network without TLS; name a Secret in http.certificateSecret.name, or set http.allowPlaintext=true on a trusted network" -}}
{{- end -}}
{{- $_ := set $config "http" $http -}}

{{- $log := dict "format" $values.log.format -}}
{{- with $values.log.level }}{{ $_ := set $log "level" . }}{{ end -}}
{{- $_ := set $config "log" $log -}}
{{- $_ := set $config "limits" (dict "memory" (include "georepl.memoryBudget" .)) -}}

{{- include "georepl.addExtraConfig" (dict "root" . "config" $config) -}}
{{- if not $values.replicate }}{{ $_ := unset $config "rule" }}{{ end -}}
{{- toToml $config -}}
{{- end -}}
