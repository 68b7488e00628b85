# Set source.address, remote.address, match, and http.certificateSecret or http.allowPlaintext.
# docs/operations/kubernetes.md is the guide, and docs/reference/configuration.md describes the
# replication's settings.
#
# For a parent chart, `enabled` and `global` are accepted too. Only the parent's `condition` reads
# `enabled`, and this chart reads nothing from `global`.

source:
  # Such as pulsar+ssl://west:6651?admin=https://west:8443#west. With a token or OAuth2, an address
  # that has pulsar:// or http:// needs &allow-plaintext=true before the #.
  address: ""
  # Existing Secrets in the release's namespace. A replaced value takes effect without a restart.
  tokenSecret: {name: "", key: token}
  # Without it, TLS uses the image's public CA certificates.
  caSecret: {name: "", key: ca.crt}
  # Of the type kubernetes.io/tls.
  clientCertificateSecret: {name: ""}
  # Pulsar's OAuth2 key file. The address needs oauth2-issuer.
  oauth2Secret: {name: "", key: credentials.json}
  # Reads closed ledgers from the bookies, such as zk://west:2181/ledgers.
  fromBookies: ""

remote:
  # Such as pulsar+ssl://east:6651?admin=https://east:8443#east
  address: ""
  tokenSecret: {name: "", key: token}
  caSecret: {name: "", key: ca.crt}
  clientCertificateSecret: {name: ""}
  oauth2Secret: {name: "", key: credentials.json}
  # Globs for the subscriptions whose positions are carried.
  subscriptions: ["*"]
  # Copies namespaces, policies and properties.
  policies: true
  # With the policies, also copies grants and tenant admin roles.
  permissions: true
  # With the policies, the remote's namespaces that get them although other topics use them.
  sharedNamespaces: []
  # Other names at the remote, such as shop/eu=store/europe.
  map: []
  # The rates of each shard, such as 50MiB and 10000. The defaults are unlimited.
  bytesPerSecond: ""
  messagesPerSecond: 0

# Topic patterns, such as shop/*.
match: []
except: []
# Where a new replication starts: earliest, latest, replicator or an RFC 3339 time.
start: earliest
# Also sends the messages that the source has received from other clusters.
forward: false
# If false, the pods replicate nothing and only serve `kubectl exec`. The source keeps the backlog.
replicate: true

# The number of pods, which divide the partitions.
shards: 1

# Replaces the chart's name or alias in the objects' names and in the label app.kubernetes.io/name.
nameOverride: ""
# Replaces the objects' whole name, which is RELEASE-georepl by default.
fullnameOverride: ""
# Replaces the release's namespace in all objects. The Secrets that the values name must be there too.
namespaceOverride: ""

image:
  repository: georepl
  # The default is the chart's appVersion.
  tag: ""
  # sha256: and 64 hexadecimal digits. A digest replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

resources:
  requests: {cpu: 250m}
  limits: {memory: 1Gi}
# Entries in flight, such as 128MiB. The default is a quarter of the memory limit, which leaves room
# for the allocator and for a cut-over in the same pod.
memoryBudget: ""

log:
  format: json
  # Such as info. The default is warnings and the daemon's events.
  level: ""

# The status page, the metrics and the probes.
http:
  # Use "[::]" in an IPv6 cluster.
  host: 0.0.0.0
  port: 7680
  # The monitoring token, of at least 16 characters. Without a name, the chart generates one, and
  # `helm template` generates another each time.
  tokenSecret: {name: "", key: token}
  # Of the type kubernetes.io/tls. It turns HTTPS on.
  certificateSecret: {name: ""}
  # Serves HTTP without a certificate. The monitoring token then crosses the network in clear text.
  allowPlaintext: false

# The other keys of the daemon's configuration file, with their names and tables. The chart refuses a
# key that one of the values above sets. For example:
#   shutdown_timeout: 2m
#   limits: {metric_topics: 5000}
#   remote:
#     east: {window_entries: 10000}
#   rule:
#     # Without match, the keys are added to the chart's rule.
#     - {idle_timeout: 5m}
#     # With match, a further rule precedes the chart's rule.
#     - {match: logs/*, ttl: 1h}
extraConfig: {}

# These two need the Prometheus Operator. Its Prometheus usually selects them by a label.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 30s
  tlsConfig: {}
prometheusRule:
  enabled: false
  labels: {}
  # GeoreplLagHigh fires above this lag. Set it to your recovery point objective.
  lagSeconds: 300

# With securityContext, it meets the restricted Pod Security Standard. On OpenShift, set the three IDs to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}

# For every object and the pods. An object's own labels and annotations win, and so do the chart's labels.
commonLabels: {}
commonAnnotations: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""

serviceAccount:
  create: false
  # The default is the objects' name with create, and otherwise the namespace's default account.
  name: ""
  # For the account that the chart creates.
  annotations: {}
  # Mounts the account's token. georepl does not use the Kubernetes API.
  automount: false
# The same as serviceAccount.name.
serviceAccountName: ""

# The container's env and envFrom, such as [{name: RUST_LOG, value: info}] and [{secretRef: {name: tokens}}].
# An address can name a variable as env:NAME. A changed Secret reaches a variable only after a restart.
extraEnv: []
extraEnvFrom: []
# For other secrets, which an address names as file:PATH.
extraVolumes: []
extraVolumeMounts: []
