apiVersion: v2
name: matriarch
description: Highly available PostgreSQL and Citus, without an operator and without access to the Kubernetes API
type: application
version: 0.4.0
appVersion: 0.4.0
