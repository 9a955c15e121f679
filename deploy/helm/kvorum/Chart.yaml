apiVersion: v2
name: kvorum
description: A replicated key-value store after Amazon's Dynamo
type: application
version: 0.9.0
appVersion: "0.9.0"
