apiVersion: v2
name: jumpgate
description: An in-memory key-value store for Redis and HTTP clients that survives losing half of its servers
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.30.0-0" # for a preStop without a shell
keywords: [redis, key-value, queue]
