apiVersion: v2
name: doldam
description: A distributed file system for Hadoop and S3 clients
type: application
version: 0.2.0
appVersion: "0.2.0"
# The image has no shell, so the pods need the `sleep` action of preStop.
kubeVersion: ">=1.30.0-0"
keywords: [storage, hdfs, s3]
