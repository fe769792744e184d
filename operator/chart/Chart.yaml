apiVersion: v2
name: millpond
description: The operator of Millpond, and a cluster that serves Kafka's and MongoDB's protocols
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">= 1.30.0-0"
