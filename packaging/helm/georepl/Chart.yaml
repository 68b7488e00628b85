apiVersion: v2
name: georepl
description: Replicates topics, subscriptions and policies from one Apache Pulsar cluster to another
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.25.0-0"
keywords: [pulsar, replication, migration, disaster-recovery]
