# Recording and alerting rules for Prometheus. README.md explains each alert, and althing.test.yml tests it.
#
# The labels `job` and `namespace` identify a cluster. The job can have any name, and `namespace` can be missing.
# Each selector contains job!="", which the chart replaces with the job of its release.
groups:
  - name: althing.recording
    rules:
      - record: instance:althing:up
        # The targets that are nodes: those that are labelled so, and those that have answered as one within a day.
        expr: >-
          max by (job, namespace, instance) (up{job!="", job="althing"} or up{job!="", app_kubernetes_io_name="althing"}
          or up{job!=""}
          and on (job, namespace, instance) last_over_time(althing_build_info{job!=""}[1d]))
      - record: instance:althing:uptime_seconds
        expr: >-
          time() - max by (job, namespace, instance) (process_start_time_seconds{job!=""}
          and on (job, namespace, instance) althing_build_info{job!=""})
      - record: job:althing:nodes
        expr: >-
          count by (job, namespace) (instance:althing:up{job!=""})
      - record: job:althing:first_start
        # Exists for up to five minutes while the nodes of a new cluster wait for each other.
        expr: >-
          group by (job, namespace) (max by (job, namespace) (instance:althing:uptime_seconds{job!=""}) < 300)
          unless on (job, namespace) max_over_time(althing_cluster_serving{job!=""}[10m]) == 1
      - record: job:althing_sessions:sum
        expr: >-
          sum by (job, namespace) (althing_sessions{job!=""})
      - record: job:althing_raft_voters:max
        # Each node knows the voters of `routes`, also without a leader.
        expr: >-
          max by (job, namespace) (althing_raft_voters{job!="", group="routes"})
      - record: job:althing_raft_is_voter:sum
        # The replicas that answer. A node of a release without this metric counts as one.
        expr: >-
          sum by (job, namespace) (instance:althing:up{job!=""}
          unless on (job, namespace, instance) althing_raft_is_voter{job!="", group="routes"} == 0)

  - name: althing.raft
    rules:
      - alert: AlthingRaftNoLeader
        expr: >-
          max by (job, namespace, group) (althing_raft_has_leader{job!=""}) == 0
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The Raft group {{ $labels.group }} of {{ $labels.job }} has no leader"
          runbook: deploy/alerts/README.md#althingraftnoleader
      - alert: AlthingRaftNodeWithoutLeader
        expr: >-
          althing_raft_has_leader{job!=""} == 0
          and on (job, namespace, group) max by (job, namespace, group) (althing_raft_has_leader{job!=""}) == 1
          unless on (job, namespace, instance) instance:althing:uptime_seconds{job!=""} < 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no contact with the leader of the Raft group {{ $labels.group }}"
          runbook: deploy/alerts/README.md#althingraftnodewithoutleader
      - alert: AlthingRaftTwoLeaders
        # Prometheus keeps the last values of a deleted pod for about two scrape intervals.
        expr: >-
          sum by (job, namespace, group) (althing_raft_is_leader{job!=""}) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The Raft group {{ $labels.group }} of {{ $labels.job }} has two leaders"
          runbook: deploy/alerts/README.md#althingrafttwoleaders
      - alert: AlthingRaftQuorumLost
        # The nodes know best. For releases without their metric, the replicas that answer are counted.
        expr: >-
          (max by (job, namespace) (althing_cluster_replicas_may_fail{job!=""}) < 0 or
          (job:althing_raft_is_voter:sum{job!=""} < on (job, namespace) floor(job:althing_raft_voters:max{job!=""} / 2)
          + 1 unless max by (job, namespace) (althing_cluster_replicas_may_fail{job!=""})))
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has lost the majority of its replicas"
          runbook: deploy/alerts/README.md#althingraftquorumlost
      - alert: AlthingRaftNoFaultTolerance
        # In a rollout, one replica after the other is away. So the ten minutes begin again when a node starts.
        expr: >-
          (max by (job, namespace) (althing_cluster_replicas_may_fail{job!=""}) == 0 or
          (job:althing_raft_is_voter:sum{job!=""} == on (job, namespace) floor(job:althing_raft_voters:max{job!=""} / 2)
          + 1 unless max by (job, namespace) (althing_cluster_replicas_may_fail{job!=""})))
          and on (job, namespace) job:althing_raft_voters:max{job!=""} > 1
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 120
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} stops if one more replica fails"
          runbook: deploy/alerts/README.md#althingraftnofaulttolerance
      - alert: AlthingRaftLeaderFlapping
        # A node that stops hands its leadership over, so the changes of a rollout do not count.
        expr: >-
          max by (job, namespace, group) (increase(althing_raft_leader_changes_total{job!=""}[15m])) >= 4
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of the Raft group {{ $labels.group }} changed at least 4 times in 15 minutes"
          runbook: deploy/alerts/README.md#althingraftleaderflapping
      - alert: AlthingRaftFollowerLag
        expr: >-
          max by (job, namespace, group) (althing_raft_last_log_index{job!=""}) - on (job, namespace, group) group_right
          () althing_raft_applied_index{job!=""} > 10000
          unless on (job, namespace, instance, group) althing_raft_is_voter{job!="", group="store"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is more than 10,000 entries behind in the Raft group {{ $labels.group }}"
          runbook: deploy/alerts/README.md#althingraftfollowerlag
      - alert: AlthingRaftProposalSlow
        # A few requests wait while a node starts. On an idle server they are more than 1%, so that time does not count.
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, group, le)
          (rate(althing_raft_proposal_duration_seconds_bucket{job!=""}[5m]))) > 0.5
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 360
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1% of the commits in the Raft group {{ $labels.group }} take more than 0.5 s"
          runbook: deploy/alerts/README.md#althingraftproposalslow

  - name: althing.cluster
    rules:
      - alert: AlthingMemberMissing
        # After scaling down, each node stays a member for `cluster.remove_after_s` (10 minutes).
        expr: >-
          max by (job, namespace) (althing_cluster_members{job!=""}) > on (job, namespace)
          max_over_time(job:althing:nodes{job!=""}[15m])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has more members than Prometheus has targets"
          runbook: deploy/alerts/README.md#althingmembermissing
      - alert: AlthingNobodyServes
        expr: >-
          max by (job, namespace) (althing_cluster_serving{job!=""}) == 0
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} serves clients"
          runbook: deploy/alerts/README.md#althingnobodyserves
      - alert: AlthingNodeNotServing
        # A node has no lease before it has joined, and between its drain and its stop.
        expr: >-
          althing_cluster_serving{job!=""} == 0
          unless on (job, namespace, instance) instance:althing:uptime_seconds{job!=""} < 300
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not serve clients"
          runbook: deploy/alerts/README.md#althingnodenotserving
      - alert: AlthingNodeSuspendedOften
        expr: >-
          increase(althing_cluster_suspensions_total{job!=""}[15m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lost contact with the cluster at least 3 times in 15 minutes"
          runbook: deploy/alerts/README.md#althingnodesuspendedoften
      - alert: AlthingNodesDown
        # Only the leader counts, and only nodes that did not stop in order.
        expr: >-
          sum by (job, namespace) (increase(althing_cluster_nodes_down_total{job!=""}[30m])) >= 2
        labels: { severity: warning }
        annotations:
          summary: "Nodes of {{ $labels.job }} failed at least twice in 30 minutes"
          runbook: deploy/alerts/README.md#althingnodesdown
      - alert: AlthingLinkDown
        # Only for a peer that runs: one that was scaled away stays a member for some minutes.
        expr: >-
          min by (job, namespace, instance, peer) (althing_link_up{job!=""}) == 0
          and on (job, namespace, peer) label_replace(althing_node_info{job!=""}, "peer", "$1", "node", "(.+)")
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot connect to {{ $labels.peer }}"
          runbook: deploy/alerts/README.md#althinglinkdown
      - alert: AlthingLinkFlapping
        expr: >-
          increase(althing_link_connects_total{job!=""}[15m]) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps reconnecting to {{ $labels.peer }} (lane {{ $labels.lane }})"
          runbook: deploy/alerts/README.md#althinglinkflapping
      - alert: AlthingLinkCongested
        expr: >-
          althing_link_waiting_bytes{job!=""} > 8388608
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "More than 8 MiB wait on {{ $labels.instance }} to be sent to {{ $labels.peer }} (lane {{ $labels.lane }})"
          runbook: deploy/alerts/README.md#althinglinkcongested
      - alert: AlthingTasksRefused
        # Each restart causes a few refusals, which are a large share on an idle server.
        expr: >-
          sum by (job, namespace) (rate(althing_tasks_run_total{job!="", outcome="refused"}[5m])) / sum
          by (job, namespace) (rate(althing_tasks_run_total{job!=""}[5m])) > 0.01 and sum by (job, namespace)
          (rate(althing_tasks_run_total{job!="", outcome="refused"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} refuse more than 1% of the tasks from other nodes"
          runbook: deploy/alerts/README.md#althingtasksrefused
      - alert: AlthingRoutesDiffer
        expr: >-
          max by (job, namespace) (althing_routes{job!=""}) - min by (job, namespace) (althing_routes{job!=""}
          unless on (job, namespace, instance) althing_cluster_serving{job!=""} == 0) > 100 + 0.1 * max
          by (job, namespace) (althing_routes{job!=""})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The route tables of the nodes of {{ $labels.job }} differ"
          runbook: deploy/alerts/README.md#althingroutesdiffer

  - name: althing.service
    rules:
      - alert: AlthingAbsent
        expr: >-
          group by (job, namespace) (last_over_time(althing_build_info{job!=""}[6h]))
          unless on (job, namespace) althing_build_info{job!=""}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} answers Prometheus any more"
          runbook: deploy/alerts/README.md#althingabsent
      - alert: AlthingNotScraped
        # After an installation, Prometheus has the rules before the first node runs.
        expr: >-
          absent(althing_build_info{job!=""})
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no metrics of Althing"
          runbook: deploy/alerts/README.md#althingnotscraped
      - alert: AlthingNodeUnreachable
        expr: >-
          instance:althing:up{job!=""} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          runbook: deploy/alerts/README.md#althingnodeunreachable
      - alert: AlthingRestartsOften
        # With the label `pod_uid` of the chart, a new pod has a new series: rollouts do not count.
        expr: >-
          max by (job, namespace, instance) (changes(process_start_time_seconds{job!=""}[30m])) >= 3
          and on (job, namespace, instance) instance:althing:up{job!=""}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarted at least 3 times in 30 minutes"
          runbook: deploy/alerts/README.md#althingrestartsoften
      - alert: AlthingVersionSkew
        expr: >-
          count by (job, namespace) (count by (job, namespace, version) (althing_build_info{job!=""})) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} have run different versions for an hour"
          runbook: deploy/alerts/README.md#althingversionskew
      - alert: AlthingReloadFailed
        # Both metrics are 0 until a node has joined its cluster.
        expr: >-
          althing_config_last_reload_successful{job!=""} == 0 unless althing_config_hash{job!=""} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refused its new configuration and uses the old one"
          runbook: deploy/alerts/README.md#althingreloadfailed
      - alert: AlthingConfigurationsDiffer
        expr: >-
          max by (job, namespace) (althing_config_hash{job!=""}) != min by (job, namespace)
          (althing_config_hash{job!=""} != 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} have had different configurations for 30 minutes"
          runbook: deploy/alerts/README.md#althingconfigurationsdiffer
      - alert: AlthingSessionsFell
        expr: >-
          job:althing_sessions:sum{job!=""} < 0.7 * (job:althing_sessions:sum{job!=""} offset 10m) and
          (job:althing_sessions:sum{job!=""} offset 10m) > 100
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} lost more than 30% of its sessions in 10 minutes"
          runbook: deploy/alerts/README.md#althingsessionsfell
      - alert: AlthingLoginsFail
        expr: >-
          sum by (job, namespace) (rate(althing_logins_total{job!="", result="failure"}[5m])) / sum by (job, namespace)
          (rate(althing_logins_total{job!=""}[5m])) > 0.5 and sum by (job, namespace)
          (rate(althing_logins_total{job!=""}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than half of the logins to {{ $labels.job }} fail"
          runbook: deploy/alerts/README.md#althingloginsfail
      - alert: AlthingLoginsUnavailable
        expr: >-
          sum by (job, namespace) (rate(althing_logins_total{job!="", result="unavailable"}[5m])) > 0.1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} cannot check logins"
          runbook: deploy/alerts/README.md#althingloginsunavailable
      - alert: AlthingAccountSourceFails
        expr: >-
          sum by (job, namespace, source) (increase(althing_source_failures_total{job!=""}[10m])) > 3
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A source of accounts ({{ $labels.source }}) of {{ $labels.job }} fails"
          runbook: deploy/alerts/README.md#althingaccountsourcefails
      - alert: AlthingSessionSetupSlow
        # The start of a node does not count, as in AlthingRaftProposalSlow.
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, le)
          (rate(althing_session_setup_duration_seconds_bucket{job!=""}[5m]))) > 2.5
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 360
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1% of the logins to {{ $labels.job }} take more than 2.5 s"
          runbook: deploy/alerts/README.md#althingsessionsetupslow
      - alert: AlthingMessagesSlow
        # The start of a node does not count, as in AlthingRaftProposalSlow.
        expr: >-
          histogram_quantile(0.9, sum by (instance, job, namespace, le)
          (rate(althing_message_wait_seconds_bucket{job!=""}[5m]))) > 0.5
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 360
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "10% of the messages of ordinary users on {{ $labels.instance }} wait more than 0.5 s"
          runbook: deploy/alerts/README.md#althingmessagesslow
      - alert: AlthingConnectionChurn
        expr: >-
          sum by (job, namespace) (rate(althing_connections_accepted_total{job!=""}[5m])) / sum by (job, namespace)
          (althing_connections{job!=""}) > 0.1 and sum by (job, namespace) (althing_connections{job!=""}) > 100
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 10% of the connections to {{ $labels.job }} are replaced each second"
          runbook: deploy/alerts/README.md#althingconnectionchurn
      - alert: AlthingConnectionsRejected
        expr: >-
          rate(althing_connections_rejected_total{job!="", reason!="banned"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects connections ({{ $labels.reason }})"
          runbook: deploy/alerts/README.md#althingconnectionsrejected
      - alert: AlthingStanzasDropped
        expr: >-
          rate(althing_stanzas_dropped_total{job!="", reason=~"mailbox_full|loop"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops stanzas ({{ $labels.reason }})"
          runbook: deploy/alerts/README.md#althingstanzasdropped
      - alert: AlthingMailboxesFull
        expr: >-
          rate(althing_mailbox_full_total{job!=""}[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Mailboxes of sessions on {{ $labels.instance }} are full"
          runbook: deploy/alerts/README.md#althingmailboxesfull
      - alert: AlthingSlowConsumers
        expr: >-
          increase(althing_slow_consumers_total{job!=""}[15m]) > 10 + 0.01 * althing_sessions{job!=""}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} disconnected more than 1% of its clients in 15 minutes, because they read too slowly"
          runbook: deploy/alerts/README.md#althingslowconsumers
      - alert: AlthingRoomRequestsWait
        # More than one second's messages of all rooms: on a busy server, some requests always wait for their commit.
        expr: >-
          althing_room_requests_waiting{job!=""} > on (job, namespace) group_left () sum by (job, namespace)
          (rate(althing_room_messages_total{job!=""}[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Stanzas on {{ $labels.instance }} keep waiting for their rooms"
          runbook: deploy/alerts/README.md#althingroomrequestswait
      - alert: AlthingWebhookLag
        # Not by instance: another node may take the webhook over.
        expr: >-
          max by (job, namespace) (althing_webhook_lag_seconds{job!=""}) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Events of {{ $labels.job }} have waited for a webhook for more than 5 minutes"
          runbook: deploy/alerts/README.md#althingwebhooklag
      - alert: AlthingWebhookGap
        expr: >-
          sum by (job, namespace) (increase(althing_webhook_gaps_total{job!=""}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Events of {{ $labels.job }} were deleted before a webhook got them"
          runbook: deploy/alerts/README.md#althingwebhookgap
      - alert: AlthingCertificateExpires
        expr: >-
          (althing_tls_certificate_expiry_timestamp_seconds{job!=""} > 0) - time() < 7 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate for clients on {{ $labels.instance }} has less than 7 days left"
          runbook: deploy/alerts/README.md#althingcertificateexpires
      - alert: AlthingClusterCertificateExpires
        expr: >-
          (althing_cluster_certificate_expiry_timestamp_seconds{job!=""} > 0) - time() < 14 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate for other nodes on {{ $labels.instance }} has less than 14 days left"
          runbook: deploy/alerts/README.md#althingclustercertificateexpires

  - name: althing.store
    rules:
      - alert: AlthingStorageErrors
        expr: >-
          increase(althing_storage_errors_total{job!=""}[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Reads or writes of the store fail on {{ $labels.instance }}"
          runbook: deploy/alerts/README.md#althingstorageerrors
      - alert: AlthingStorageUnavailable
        # A few requests get no result while a node starts or the leader changes. A database that is away has its own alerts.
        expr: >-
          rate(althing_storage_unavailable_total{job!=""}[5m]) > 0.1
          unless on (job, namespace, instance) althing_database_up{job!=""} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} gets no answers from the store"
          runbook: deploy/alerts/README.md#althingstorageunavailable
      - alert: AlthingStorageFull
        expr: >-
          althing_storage_full{job!=""} > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          runbook: deploy/alerts/README.md#althingstoragefull
      - alert: AlthingStorageFillsUp
        # The first hour of a node allows no prediction: it creates its files, or gets its copy.
        expr: >-
          predict_linear(althing_storage_free_bytes{job!=""}[6h], 24 * 3600) < 0 and althing_storage_free_bytes{job!=""}
          > 0 and althing_storage_free_bytes{job!=""} offset 1h
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: deploy/alerts/README.md#althingstoragefillsup
      - alert: AlthingStorageSlow
        # The start of a node does not count, as in AlthingRaftProposalSlow.
        expr: >-
          histogram_quantile(0.99, sum by (instance, job, namespace, le)
          (rate(althing_storage_duration_seconds_bucket{job!="", op="write"}[5m]))) > 0.5
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 360
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1% of the writes on {{ $labels.instance }} take more than 0.5 s"
          runbook: deploy/alerts/README.md#althingstorageslow
      - alert: AlthingStorageQueueLong
        expr: >-
          althing_storage_queue_commands{job!=""} > 8192
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The write queue of {{ $labels.instance }} is half full"
          runbook: deploy/alerts/README.md#althingstoragequeuelong
      - alert: AlthingFileCopiesMissing
        # A new replica may copy for hours. That is healthy while the number falls.
        expr: >-
          althing_file_copies_missing{job!=""} > 0 unless delta(althing_file_copies_missing{job!=""}[10m]) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks copies of uploaded files and does not catch up"
          runbook: deploy/alerts/README.md#althingfilecopiesmissing
      - alert: AlthingFilesUnavailable
        expr: >-
          max by (job, namespace) (althing_files_unavailable{job!=""}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "No running node of {{ $labels.job }} has some of the uploaded files"
          runbook: deploy/alerts/README.md#althingfilesunavailable
      - alert: AlthingFileDescriptorsNearLimit
        expr: >-
          process_open_fds{job!=""} / process_max_fds{job!=""} > 0.8
          and on (job, namespace, instance) althing_build_info{job!=""}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than 80% of its file descriptors"
          runbook: deploy/alerts/README.md#althingfiledescriptorsnearlimit

  - name: althing.database
    rules:
      - alert: AlthingDatabaseUnavailable
        # A failover takes less than a minute. The nodes of a new cluster use the database when they have found each other.
        expr: >-
          max by (job, namespace) (althing_database_up{job!=""}) == 0
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} can use its database"
          runbook: deploy/alerts/README.md#althingdatabaseunavailable
      - alert: AlthingNodeWithoutDatabase
        expr: >-
          althing_database_up{job!=""} == 0
          and on (job, namespace) max by (job, namespace) (althing_database_up{job!=""}) == 1
          unless on (job, namespace, instance) instance:althing:uptime_seconds{job!=""} < 300
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the database, but other nodes can"
          runbook: deploy/alerts/README.md#althingnodewithoutdatabase
      - alert: AlthingDatabaseFull
        # A node knows it only for some seconds after a refused change.
        expr: >-
          max by (job, namespace) (max_over_time(althing_database_full{job!=""}[5m])) == 1
        labels: { severity: critical }
        annotations:
          summary: "The disk of the database of {{ $labels.job }} is full"
          runbook: deploy/alerts/README.md#althingdatabasefull
      - alert: AlthingDatabaseLostCommits
        expr: >-
          sum by (job, namespace) (increase(althing_database_lost_commits_total{job!=""}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The database of {{ $labels.job }} has lost acknowledged data"
          runbook: deploy/alerts/README.md#althingdatabaselostcommits
      - alert: AlthingDatabaseNotDurable
        # After a failover, the new primary needs some minutes to get a synchronous standby.
        expr: >-
          min by (job, namespace) (althing_database_durable{job!=""}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A crash or a failover of the database of {{ $labels.job }} can lose acknowledged data"
          runbook: deploy/alerts/README.md#althingdatabasenotdurable
      - alert: AlthingDatabaseRetries
        expr: >-
          rate(althing_database_retries_total{job!=""}[5m]) > 0.1
          and on (job, namespace, instance) max_over_time(althing_database_up{job!=""}[5m]) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Transactions of {{ $labels.instance }} keep failing"
          runbook: deploy/alerts/README.md#althingdatabaseretries
      - alert: AlthingDatabaseConnectionFlapping
        # A node that the database refuses connects every second. That is one of the first two alerts.
        expr: >-
          increase(althing_database_connects_total{job!=""}[5m]) > 3
          and on (job, namespace, instance) max_over_time(althing_database_up{job!=""}[5m]) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps reconnecting to the database"
          runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
