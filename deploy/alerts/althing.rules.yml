# Recording and alerting rules for Prometheus. What each alert means and what to do: README.md beside this file, one
# section an alert. Tests: althing.test.yml; `make ops` runs them.
#
# The scrape job's name must contain `althing`. Outside of Kubernetes there is no label `namespace`; the rules work
# without it.
groups:
  - name: althing.recording
    interval: 30s
    rules:
      - record: job:althing_sessions:sum
        expr: sum by (job, namespace) (althing_sessions)
      # Every node knows the voters of `routes`: the value is there while there is no leader.
      - record: job:althing_raft_voters:max
        expr: max by (job, namespace) (althing_raft_voters{group="routes"})
      # Nodes without a vote do not help a majority. A node that does not report this counts as a voter.
      - record: job:althing_raft_is_voter:sum
        expr: >-
          sum by (job, namespace) (up{job=~".*althing.*"} unless on (job, namespace, instance)
          althing_raft_is_voter{group="routes"} == 0)

  - name: althing.raft
    rules:
      - alert: AlthingRaftNoLeader
        expr: >-
          max by (job, namespace, group) (althing_raft_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} knows a leader of the group {{ $labels.group }}"
          runbook: deploy/alerts/README.md#althingraftnoleader
      - alert: AlthingRaftNodeWithoutLeader
        expr: >-
          althing_raft_has_leader == 0 and on (job, namespace, group) max by (job, namespace, group)
          (althing_raft_has_leader) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} knows no leader of {{ $labels.group }}, others do"
          runbook: deploy/alerts/README.md#althingraftnodewithoutleader
      - alert: AlthingRaftTwoLeaders
        expr: >-
          sum by (job, namespace, group) (althing_raft_is_leader) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Two nodes of {{ $labels.job }} lead the group {{ $labels.group }}"
          runbook: deploy/alerts/README.md#althingrafttwoleaders
      - alert: AlthingRaftQuorumLost
        expr: >-
          job:althing_raft_is_voter:sum < on (job, namespace)
          floor(job:althing_raft_voters:max / 2) + 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Fewer nodes of {{ $labels.job }} are up than a majority of the voters"
          runbook: deploy/alerts/README.md#althingraftquorumlost
      - alert: AlthingRaftNoFaultTolerance
        expr: >-
          (job:althing_raft_is_voter:sum == on (job, namespace)
          floor(job:althing_raft_voters:max / 2) + 1) and on (job, namespace) job:althing_raft_voters:max > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One more node of {{ $labels.job }} lost, and no majority is left"
          runbook: deploy/alerts/README.md#althingraftnofaulttolerance
      - alert: AlthingRaftLeaderFlapping
        expr: >-
          max by (job, namespace, group) (increase(althing_raft_leader_changes_total[15m])) >= 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.group }} changed four times or more in 15 minutes"
          runbook: deploy/alerts/README.md#althingraftleaderflapping
      - alert: AlthingRaftFollowerLag
        expr: >-
          max by (job, namespace, group) (althing_raft_last_log_index) - on (job, namespace, group)
          group_right () althing_raft_applied_index > 10000
          unless on (job, namespace, instance, group) althing_raft_is_voter{group="store"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has 10000 entries of {{ $labels.group }} or more yet to apply"
          runbook: deploy/alerts/README.md#althingraftfollowerlag
      - alert: AlthingRaftProposalSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, group, le)
          (rate(althing_raft_proposal_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One proposal in a hundred of {{ $labels.group }} takes more than half a second"
          runbook: deploy/alerts/README.md#althingraftproposalslow

  - name: althing.cluster
    rules:
      - alert: AlthingMemberMissing
        expr: >-
          max by (job, namespace) (althing_cluster_members) > on (job, namespace) count by (job, namespace)
          (up{job=~".*althing.*"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "More members than watched nodes in {{ $labels.job }}: scaled down without removing the member"
          runbook: deploy/alerts/README.md#althingmembermissing
      - alert: AlthingNobodyServes
        expr: >-
          max by (job, namespace) (althing_cluster_serving) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} serves its clients"
          runbook: deploy/alerts/README.md#althingnobodyserves
      - alert: AlthingNodeNotServing
        expr: >-
          althing_cluster_serving == 0
        for: 30s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no lease and serves nobody"
          runbook: deploy/alerts/README.md#althingnodenotserving
      - alert: AlthingNodeSuspendedOften
        expr: >-
          increase(althing_cluster_suspensions_total[15m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lost its lease three times or more in 15 minutes"
          runbook: deploy/alerts/README.md#althingnodesuspendedoften
      - alert: AlthingNodesDown
        expr: >-
          max by (job, namespace) (increase(althing_cluster_nodes_down_total[30m])) >= 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} gave two nodes up, or one twice, within 30 minutes"
          runbook: deploy/alerts/README.md#althingnodesdown
      - alert: AlthingLinkDown
        expr: >-
          min by (job, namespace, instance, peer) (althing_link_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks a link to {{ $labels.peer }}"
          runbook: deploy/alerts/README.md#althinglinkdown
      - alert: AlthingLinkFlapping
        expr: >-
          increase(althing_link_connects_total[15m]) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} connects to {{ $labels.peer }} (lane {{ $labels.lane }}) again and again"
          runbook: deploy/alerts/README.md#althinglinkflapping
      - alert: AlthingLinkCongested
        expr: >-
          althing_link_waiting_bytes > 8388608
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "More than 8 MiB wait on {{ $labels.instance }} for {{ $labels.peer }} (lane {{ $labels.lane }})"
          runbook: deploy/alerts/README.md#althinglinkcongested
      - alert: AlthingTasksRefused
        expr: >-
          sum by (job, namespace) (rate(althing_tasks_run_total{outcome="refused"}[5m])) / sum by (job,
          namespace) (rate(althing_tasks_run_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than one in a hundred tasks between nodes of {{ $labels.job }} is refused"
          runbook: deploy/alerts/README.md#althingtasksrefused
      - alert: AlthingRoutesDiffer
        expr: >-
          max by (job, namespace) (althing_routes) - min by (job, namespace) (althing_routes) > 100 + 0.1 *
          max by (job, namespace) (althing_routes)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The nodes of {{ $labels.job }} do not have the same sessions in their route tables"
          runbook: deploy/alerts/README.md#althingroutesdiffer

  - name: althing.service
    rules:
      - alert: AlthingAbsent
        expr: >-
          absent(up{job=~".*althing.*"} == 1)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "No node of Althing answers Prometheus"
          runbook: deploy/alerts/README.md#althingabsent
      - alert: AlthingNodeUnreachable
        expr: >-
          up{job=~".*althing.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          runbook: deploy/alerts/README.md#althingnodeunreachable
      - alert: AlthingRestartsOften
        expr: >-
          changes(process_start_time_seconds{job=~".*althing.*"}[30m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} started three times or more in 30 minutes"
          runbook: deploy/alerts/README.md#althingrestartsoften
      - alert: AlthingVersionSkew
        expr: >-
          count by (job, namespace) (count by (job, namespace, version) (althing_build_info)) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "Two versions of {{ $labels.job }} run side by side for an hour"
          runbook: deploy/alerts/README.md#althingversionskew
      - alert: AlthingReloadFailed
        expr: >-
          althing_config_last_reload_successful == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused its configuration and goes on with the old one"
          runbook: deploy/alerts/README.md#althingreloadfailed
      - alert: AlthingConfigurationsDiffer
        expr: >-
          max by (job, namespace) (althing_config_hash) != min by (job, namespace) (althing_config_hash)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} run by different configurations for half an hour"
          runbook: deploy/alerts/README.md#althingconfigurationsdiffer
      - alert: AlthingSessionsFell
        expr: >-
          job:althing_sessions:sum < 0.7 * (job:althing_sessions:sum offset 10m) and (job:althing_sessions:sum
          offset 10m) > 100
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} lost three in ten sessions or more within 10 minutes"
          runbook: deploy/alerts/README.md#althingsessionsfell
      - alert: AlthingLoginsFail
        expr: >-
          sum by (job, namespace) (rate(althing_logins_total{result="failure"}[5m])) / sum by (job, namespace)
          (rate(althing_logins_total[5m])) > 0.5 and sum by (job, namespace) (rate(althing_logins_total[5m]))
          > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than half of the logins to {{ $labels.job }} fail"
          runbook: deploy/alerts/README.md#althingloginsfail
      - alert: AlthingLoginsUnavailable
        expr: >-
          sum by (job, namespace) (rate(althing_logins_total{result="unavailable"}[5m])) > 0.1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} cannot check logins"
          runbook: deploy/alerts/README.md#althingloginsunavailable
      - alert: AlthingSessionSetupSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, namespace, le)
          (rate(althing_session_setup_duration_seconds_bucket[5m]))) > 2.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One login in a hundred to {{ $labels.job }} takes more than 2.5 seconds"
          runbook: deploy/alerts/README.md#althingsessionsetupslow
      - alert: AlthingConnectionChurn
        expr: >-
          sum by (job, namespace) (rate(althing_connections_accepted_total[5m])) / sum by (job, namespace)
          (althing_connections) > 0.1 and sum by (job, namespace) (althing_connections) > 100
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Every second one in ten connections to {{ $labels.job }} is new"
          runbook: deploy/alerts/README.md#althingconnectionchurn
      - alert: AlthingConnectionsRejected
        expr: >-
          rate(althing_connections_rejected_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns connections away ({{ $labels.reason }})"
          runbook: deploy/alerts/README.md#althingconnectionsrejected
      - alert: AlthingStanzasDropped
        expr: >-
          rate(althing_stanzas_dropped_total{reason=~"mailbox_full|loop"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops stanzas ({{ $labels.reason }})"
          runbook: deploy/alerts/README.md#althingstanzasdropped
      - alert: AlthingMailboxesFull
        expr: >-
          rate(althing_mailbox_full_total[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Stanzas meet full mailboxes on {{ $labels.instance }}"
          runbook: deploy/alerts/README.md#althingmailboxesfull
      - alert: AlthingSlowConsumers
        expr: >-
          increase(althing_slow_consumers_total[15m]) > 10 + 0.01 * althing_sessions
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} closed one in a hundred clients or more in 15 minutes: they read too slowly"
          runbook: deploy/alerts/README.md#althingslowconsumers
      - alert: AlthingRoomRequestsWait
        # More than one second's messages of all rooms: on a busy server, some requests always wait for their commit.
        expr: >-
          althing_room_requests_waiting > on (job, namespace) group_left ()
          sum by (job, namespace) (rate(althing_room_messages_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Stanzas on {{ $labels.instance }} keep waiting for their rooms"
          runbook: deploy/alerts/README.md#althingroomrequestswait
      - alert: AlthingCertificateExpires
        expr: >-
          (althing_tls_certificate_expiry_timestamp_seconds > 0) - time() < 7 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within a week, or has"
          runbook: deploy/alerts/README.md#althingcertificateexpires
      - alert: AlthingClusterCertificateExpires
        expr: >-
          (althing_cluster_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The certificate that {{ $labels.instance }} shows to other nodes expires within two weeks, or has"
          runbook: deploy/alerts/README.md#althingclustercertificateexpires

  - name: althing.store
    rules:
      - alert: AlthingStorageErrors
        expr: >-
          increase(althing_storage_errors_total[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.instance }} fails"
          runbook: deploy/alerts/README.md#althingstorageerrors
      - alert: AlthingStorageFull
        expr: >-
          althing_storage_full > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          runbook: deploy/alerts/README.md#althingstoragefull
      - alert: AlthingStorageFillsUp
        expr: >-
          predict_linear(althing_storage_free_bytes[6h], 24 * 3600) < 0 and althing_storage_free_bytes > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          runbook: deploy/alerts/README.md#althingstoragefillsup
      - alert: AlthingStorageSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, job, namespace, le)
          (rate(althing_storage_duration_seconds_bucket{op="write"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One write in a hundred on {{ $labels.instance }} takes more than half a second"
          runbook: deploy/alerts/README.md#althingstorageslow
      - alert: AlthingStorageQueueLong
        expr: >-
          althing_storage_queue_commands > 8192
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The queue of writes on {{ $labels.instance }} is half full"
          runbook: deploy/alerts/README.md#althingstoragequeuelong
      - alert: AlthingFileDescriptorsNearLimit
        expr: >-
          process_open_fds{job=~".*althing.*"} / process_max_fds > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses more than eight in ten of its file descriptors"
          runbook: deploy/alerts/README.md#althingfiledescriptorsnearlimit
