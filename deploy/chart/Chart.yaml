apiVersion: v2
name: millrace
description: Elastic stream storage for Pravega, Kafka and HTTP clients
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
keywords: [streaming, pravega, kafka]
