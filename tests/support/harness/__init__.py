"""What the Python tests share: nodes, certificates, PostgreSQL, a raw XMPP client and a wrapper of slixmpp."""
