apiVersion: v2
name: althing
description: A clustered XMPP server
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.30.0-0"
keywords: [xmpp, chat]
