# Tests of the alerts: each has a case in which it is quiet, and one in which it fires. Run by `make test-ops`, or
#   promtool test rules deploy/alerts/althing.test.yml
# tests/deploy/ops/test_objectives.py has whole incidents, and operations during which no objective may alert.
rule_files: [althing.rules.yml]
evaluation_interval: 1m
group_eval_order: [althing.recording, althing.objectives, althing.raft, althing.cluster, althing.service, althing.store, althing.database, althing.conditions]

tests:
  - name: "AlthingRaftNoLeader: the last node loses sight of the leader"
    interval: 1m
    input_series:
      - { series: 'althing_raft_has_leader{job="althing",namespace="chat",instance="a",group="routes"}', values: '1 0x20' }
      - { series: 'althing_raft_has_leader{job="althing",namespace="chat",instance="b",group="routes"}', values: '1x3 0x20' }
    alert_rule_test:
      - { eval_time: 3m, alertname: AlthingRaftNoLeader, exp_alerts: [] }
      - eval_time: 6m
        alertname: AlthingRaftNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, group: routes }
            exp_annotations:
              summary: "The Raft group routes of althing has no leader"
              description: "Nobody can log in or change anything. Usually most replicas are down or cannot reach each other."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnoleader
              runbook: deploy/alerts/README.md#althingraftnoleader

  - name: "AlthingRaftNodeWithoutLeader: one node of three is alone"
    interval: 1m
    input_series:
      - { series: 'althing_raft_has_leader{job="althing",namespace="chat",instance="a",group="routes"}', values: '1x3 0x20' }
      - { series: 'althing_raft_has_leader{job="althing",namespace="chat",instance="b",group="routes"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 3m, alertname: AlthingRaftNodeWithoutLeader, exp_alerts: [] }
      - { eval_time: 4m, alertname: AlthingRaftNodeWithoutLeader, exp_alerts: [] }
      - eval_time: 6m
        alertname: AlthingRaftNodeWithoutLeader
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, group: routes }
            exp_annotations:
              summary: "a has no contact with the leader of the Raft group routes"
              description: "This node is partitioned from the cluster and is not serving clients, while the others continue. Check its network, its clock and its certificate (althing check-config)."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnodewithoutleader
              runbook: deploy/alerts/README.md#althingraftnodewithoutleader

  - name: "AlthingRaftTwoLeaders: a change of leader that overlaps in two scrapes is none; two for longer are"
    interval: 1m
    input_series:
      - { series: 'althing_raft_is_leader{job="althing",namespace="chat",instance="a",group="routes"}', values: '1x20' }
      - { series: 'althing_raft_is_leader{job="althing",namespace="chat",instance="b",group="routes"}', values: '0x2 1 0x3 1x20' }
    alert_rule_test:
      - { eval_time: 3m, alertname: AlthingRaftTwoLeaders, exp_alerts: [] }
      - { eval_time: 4m, alertname: AlthingRaftTwoLeaders, exp_alerts: [] }
      - eval_time: 11m
        alertname: AlthingRaftTwoLeaders
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, group: routes }
            exp_annotations:
              summary: "The Raft group routes of althing has two leaders"
              description: "One leader is partitioned, or the nodes have formed two clusters (split brain). Compare althing cluster status on both."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingrafttwoleaders
              runbook: deploy/alerts/README.md#althingrafttwoleaders

  - name: "AlthingRaftQuorumLost: three voters, one of them is left"
    interval: 1m
    input_series:
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x60' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="b",group="routes"}', values: '3x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x10 0x50' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x10 stale' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x5 0x55' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="c"}', values: '1x5 stale' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingRaftQuorumLost, exp_alerts: [] }
      - eval_time: 13m
        alertname: AlthingRaftQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has lost quorum"
              description: "The service is down because no node can reach a majority of the replicas. Start the missing ones."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftquorumlost
              runbook: deploy/alerts/README.md#althingraftquorumlost

  - name: "AlthingRaftNoFaultTolerance: three voters, two of them are left"
    interval: 1m
    input_series:
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x60' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="b",group="routes"}', values: '3x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x5 0x55' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="c"}', values: '1x5 stale' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - { eval_time: 10m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing will lose quorum if one more replica fails"
              description: "A replica has been down, drained, unreachable or without a current copy for ten minutes. Bring it back before any other maintenance, or add a node that can replace it."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnofaulttolerance
              runbook: deploy/alerts/README.md#althingraftnofaulttolerance

  - name: "All replicas answer Prometheus, but first one and then all are cut off from the others"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="a"}', values: '1x4 0x14 -1x10' }
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="b"}', values: '1x4 -1x25' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x30' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="c"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - eval_time: 17m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing will lose quorum if one more replica fails"
              description: "A replica has been down, drained, unreachable or without a current copy for ten minutes. Bring it back before any other maintenance, or add a node that can replace it."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnofaulttolerance
              runbook: deploy/alerts/README.md#althingraftnofaulttolerance
      - { eval_time: 19m, alertname: AlthingRaftQuorumLost, exp_alerts: [] }
      - eval_time: 23m
        alertname: AlthingRaftQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has lost quorum"
              description: "The service is down because no node can reach a majority of the replicas. Start the missing ones."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftquorumlost
              runbook: deploy/alerts/README.md#althingraftquorumlost

  - name: "A node has no lease, then no leader, and then too few current copies"
    interval: 1m
    input_series:
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="quorum"}', values: '3x15' }
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '0x4 1x10' }
      - { series: 'althing_raft_has_leader{job="althing",namespace="chat",instance="a",group="store"}', values: '1x4 0x4 1x5' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingTooFewCopies, exp_alerts: [] }
      - { eval_time: 9m, alertname: AlthingTooFewCopies, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingTooFewCopies
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing cannot store messages"
              description: "The replicas have a leader, but too few of them have a current copy of the store. Start any replica that is down."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingtoofewcopies
              runbook: deploy/alerts/README.md#althingtoofewcopies

  - name: "A replica is filled for an hour, and then keeps getting stuck"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_copies{job="althing",namespace="chat",instance="a",state="filling"}', values: '1x60 0x5 1 0x10' }
      - { series: 'althing_cluster_copies{job="althing",namespace="chat",instance="a",state="stuck"}', values: '0x30 1 0x28 1x5 0 1x10' }
      - { series: 'althing_cluster_members{job="althing",namespace="chat",instance="a"}', values: '4x75' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x75' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x75' }
    alert_rule_test:
      - { eval_time: 42m, alertname: AlthingReplicaStuck, exp_alerts: [] }
      - { eval_time: 42m, alertname: AlthingMemberMissing, exp_alerts: [] }
      - eval_time: 73m
        alertname: AlthingReplicaStuck
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "A replica of althing cannot get a current copy of the store"
              description: "Its disk is full, its transfer keeps failing, or it is not catching up. althing health shows the cause and the fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreplicastuck
              runbook: deploy/alerts/README.md#althingreplicastuck

  - name: "The majority is not lost if only Prometheus cannot reach it"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x20' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '0x20' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 15m, alertname: AlthingRaftQuorumLost, exp_alerts: [] }

  - name: "A node without a replica neither lags behind the store nor stands in for a voter"
    interval: 1m
    input_series:
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x30' }
      - { series: 'althing_raft_last_log_index{job="althing",namespace="chat",instance="a",group="store"}', values: '50000x30' }
      - { series: 'althing_raft_applied_index{job="althing",namespace="chat",instance="d",group="store"}', values: '0x30' }
      - { series: 'althing_raft_is_voter{job="althing",namespace="chat",instance="d",group="store"}', values: '0x30' }
      - { series: 'althing_raft_is_voter{job="althing",namespace="chat",instance="d",group="routes"}', values: '0x30' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '0x30' }
      - { series: 'up{job="althing",namespace="chat",instance="d"}', values: '1x30' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="d"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 20m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing will lose quorum if one more replica fails"
              description: "A replica has been down, drained, unreachable or without a current copy for ten minutes. Bring it back before any other maintenance, or add a node that can replace it."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnofaulttolerance
              runbook: deploy/alerts/README.md#althingraftnofaulttolerance

  - name: "AlthingRaftLeaderFlapping: a change of leader every two minutes"
    interval: 1m
    input_series:
      - { series: 'althing_raft_leader_changes_total{job="althing",namespace="chat",instance="a",group="routes"}', values: '0x20 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9 9' }
    alert_rule_test:
      - { eval_time: 15m, alertname: AlthingRaftLeaderFlapping, exp_alerts: [] }
      - { eval_time: 24m, alertname: AlthingRaftLeaderFlapping, exp_alerts: [] }
      - eval_time: 37m
        alertname: AlthingRaftLeaderFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, group: routes }
            exp_annotations:
              summary: "The leader of the Raft group routes changed at least 4 times in 15 minutes"
              description: "Heartbeats are arriving too late. Look for a CPU limit (there should be none), a stalling disk (AlthingStorageSlow) or packet loss (AlthingLinkFlapping)."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftleaderflapping
              runbook: deploy/alerts/README.md#althingraftleaderflapping

  - name: "AlthingRaftFollowerLag: a follower that stands still while the log grows by 2000 entries a minute"
    interval: 1m
    input_series:
      - { series: 'althing_raft_last_log_index{job="althing",namespace="chat",instance="a",group="routes"}', values: '0+2000x20' }
      - { series: 'althing_raft_applied_index{job="althing",namespace="chat",instance="a",group="routes"}', values: '0+2000x20' }
      - { series: 'althing_raft_applied_index{job="althing",namespace="chat",instance="b",group="routes"}', values: '0+0x20' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }
      - { eval_time: 9m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingRaftFollowerLag
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: b, group: routes }
            exp_annotations:
              summary: "b is more than 10,000 entries behind in the Raft group routes"
              description: "Wait if the lag is shrinking. Otherwise the node's disk, CPU or link is too slow."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftfollowerlag
              runbook: deploy/alerts/README.md#althingraftfollowerlag

  - name: "AlthingRaftProposalSlow: half of the proposals take more than a second"
    interval: 1m
    input_series:
      - { series: 'althing_raft_proposal_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="0.5",group="routes"}', values: '0+30x60' }
      - { series: 'althing_raft_proposal_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="2.5",group="routes"}', values: '0+60x60' }
      - { series: 'althing_raft_proposal_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="+Inf",group="routes"}', values: '0+60x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingRaftProposalSlow, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRaftProposalSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, group: routes }
            exp_annotations:
              summary: "1% of the commits in the Raft group routes take more than 0.5 s"
              description: "Logins (routes) or writes (store) are slow. Commits wait for the slowest disk or link in the quorum: compare the 'Store time' and 'Link queues' panels across the replicas."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftproposalslow
              runbook: deploy/alerts/README.md#althingraftproposalslow

  - name: "AlthingMemberMissing: five members, scaled down to three pods"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_members{job="althing",namespace="chat",instance="a"}', values: '5x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x60' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="c"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="d"}', values: '1x9 stale' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="d"}', values: '1x9 stale' }
      - { series: 'up{job="althing",namespace="chat",instance="e"}', values: '1x9 stale' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="e"}', values: '1x9 stale' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingMemberMissing, exp_alerts: [] }
      - { eval_time: 20m, alertname: AlthingMemberMissing, exp_alerts: [] }
      - eval_time: 30m
        alertname: AlthingMemberMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has more members than Prometheus has targets"
              description: "A member has been missing from Prometheus for more than 15 minutes. The leader removes it after cluster.remove_after_s, but never goes below the number of replicas."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmembermissing
              runbook: deploy/alerts/README.md#althingmembermissing

  - name: "AlthingNobodyServes: the last node loses its lease"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '1x9 0x20' }
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="b"}', values: '1x3 0x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingNobodyServes, exp_alerts: [] }
      - { eval_time: 10m, alertname: AlthingNobodyServes, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingNobodyServes
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "No node of althing is serving clients"
              description: "The service is down: see AlthingRaftNoLeader. If there is a leader, its log says why it grants no leases."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnobodyserves
              runbook: deploy/alerts/README.md#althingnobodyserves

  - name: "AlthingNobodyServes: a new cluster gets five minutes to form"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '0x10' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x10' }
      - { series: 'process_start_time_seconds{job="althing",namespace="chat",instance="a"}', values: '0x10' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingNobodyServes, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingNobodyServes
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "No node of althing is serving clients"
              description: "The service is down: see AlthingRaftNoLeader. If there is a leader, its log says why it grants no leases."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnobodyserves
              runbook: deploy/alerts/README.md#althingnobodyserves

  - name: "AlthingNobodyServes: a cluster that has served gets no time after a restart"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '1x9 0x10' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'process_start_time_seconds{job="althing",namespace="chat",instance="a"}', values: '0x9 600x10' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingNobodyServes, exp_alerts: [] }
      - eval_time: 11m
        alertname: AlthingNobodyServes
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "No node of althing is serving clients"
              description: "The service is down: see AlthingRaftNoLeader. If there is a leader, its log says why it grants no leases."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnobodyserves
              runbook: deploy/alerts/README.md#althingnobodyserves

  - name: "AlthingNodeNotServing: a node without a lease"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '1x3 0x20' }
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="b"}', values: '1x23' }
    alert_rule_test:
      - { eval_time: 3m, alertname: AlthingNodeNotServing, exp_alerts: [] }
      - { eval_time: 4m, alertname: AlthingNodeNotServing, exp_alerts: [] }
      - eval_time: 6m
        alertname: AlthingNodeNotServing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a is not serving clients"
              description: "The node has no lease from the leader. It is partitioned, has not joined within five minutes, or was drained or removed and is still running."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodenotserving
              runbook: deploy/alerts/README.md#althingnodenotserving

  - name: "AlthingNodeSuspendedOften: three suspensions in six minutes"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_suspensions_total{job="althing",namespace="chat",instance="a"}', values: '0x5 1 1 2 2 3 3x60' }
    alert_rule_test:
      - { eval_time: 7m, alertname: AlthingNodeSuspendedOften, exp_alerts: [] }
      - eval_time: 11m
        alertname: AlthingNodeSuspendedOften
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a lost contact with the cluster at least 3 times in 15 minutes"
              description: "The node's lease keeps expiring. Look for short network outages, a machine that stalls (swapping, live migration) or an overloaded leader."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodesuspendedoften
              runbook: deploy/alerts/README.md#althingnodesuspendedoften

  - name: "AlthingNodesDown: a node fails, and ten minutes later one under another leader"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_nodes_down_total{job="althing",namespace="chat",instance="a"}', values: '0x5 1x30' }
      - { series: 'althing_cluster_nodes_down_total{job="althing",namespace="chat",instance="b"}', values: '0x16 1x20' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingNodesDown, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingNodesDown
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "Nodes of althing failed at least twice in 30 minutes"
              description: "Nodes crashed or were partitioned, and their sessions ended. Graceful shutdowns do not count."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodesdown
              runbook: deploy/alerts/README.md#althingnodesdown

  - name: "AlthingLinkDown: one lane to a running peer stays down; another peer was scaled away"
    interval: 1m
    input_series:
      - { series: 'althing_link_up{job="althing",namespace="chat",instance="a",peer="b",lane="tasks"}', values: '1x3 0x20' }
      - { series: 'althing_link_up{job="althing",namespace="chat",instance="a",peer="b",lane="routes"}', values: '1x23' }
      - { series: 'althing_link_up{job="althing",namespace="chat",instance="a",peer="c",lane="tasks"}', values: '0x23' }
      - { series: 'althing_node_info{job="althing",namespace="chat",instance="b",node="b"}', values: '1x23' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingLinkDown, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingLinkDown
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, peer: b }
            exp_annotations:
              summary: "a cannot connect to b"
              description: "Both nodes are running, but one cannot connect to the other; its log says why."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkdown
              runbook: deploy/alerts/README.md#althinglinkdown

  - name: "AlthingLinkFlapping: a link that is made anew every minute; six connects at the start are none"
    interval: 1m
    input_series:
      - { series: 'althing_link_connects_total{job="althing",namespace="chat",instance="a",peer="b",lane="tasks"}', values: '0 6 6x28 7+1x30' }
    alert_rule_test:
      - { eval_time: 10m, alertname: AlthingLinkFlapping, exp_alerts: [] }
      - { eval_time: 20m, alertname: AlthingLinkFlapping, exp_alerts: [] }
      - eval_time: 50m
        alertname: AlthingLinkFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, peer: b, lane: tasks }
            exp_annotations:
              summary: "a keeps reconnecting to b (lane tasks)"
              description: "The connection breaks about once a minute. Nothing is lost, but stanzas are delayed."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkflapping
              runbook: deploy/alerts/README.md#althinglinkflapping

  - name: "AlthingLinkCongested: a peer that takes nothing any more"
    interval: 1m
    input_series:
      - { series: 'althing_link_waiting_bytes{job="althing",namespace="chat",instance="a",peer="b",lane="tasks"}', values: '0 4000000 9000000x20' }
    alert_rule_test:
      - { eval_time: 1m, alertname: AlthingLinkCongested, exp_alerts: [] }
      - { eval_time: 2m, alertname: AlthingLinkCongested, exp_alerts: [] }
      - eval_time: 4m
        alertname: AlthingLinkCongested
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, peer: b, lane: tasks }
            exp_annotations:
              summary: "More than 8 MiB are queued on a for b (lane tasks)"
              description: "The peer is stuck or overloaded, or the network is saturated. At 16 MiB, senders get errors."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkcongested
              runbook: deploy/alerts/README.md#althinglinkcongested

  - name: "AlthingTasksRefused: one task in twenty is refused"
    interval: 1m
    input_series:
      - { series: 'althing_tasks_run_total{job="althing",namespace="chat",instance="a",kind="DeliverStanza",outcome="done"}', values: '0+950x30' }
      - { series: 'althing_tasks_run_total{job="althing",namespace="chat",instance="a",kind="DeliverStanza",outcome="refused"}', values: '0+50x30' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingTasksRefused, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingTasksRefused
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "The nodes of althing are rejecting more than 1% of the tasks from other nodes"
              description: "A node is suspended (AlthingNodeNotServing) or far behind (AlthingRaftFollowerLag)."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingtasksrefused
              runbook: deploy/alerts/README.md#althingtasksrefused

  - name: "AlthingRoutesDiffer: a table that lost half of its sessions"
    interval: 1m
    input_series:
      - { series: 'althing_routes{job="althing",namespace="chat",instance="a"}', values: '2000x30' }
      - { series: 'althing_routes{job="althing",namespace="chat",instance="b"}', values: '2000x5 1000x30' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingRoutesDiffer, exp_alerts: [] }
      - { eval_time: 9m, alertname: AlthingRoutesDiffer, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingRoutesDiffer
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "Route tables differ between the nodes of althing"
              description: "A node is not applying the Raft log (AlthingRaftFollowerLag), or this is a bug."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingroutesdiffer
              runbook: deploy/alerts/README.md#althingroutesdiffer

  - name: "AlthingBalancingBlocked: an hour despite retries; twenty minutes, and clients that cannot be moved, are harmless"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_balance_blocked{job="althing",namespace="chat",instance="a",reason="nodes_not_chosen"}', values: '0x90 1x9 0 1x19 0 1x29 0x30' }
      - { series: 'althing_cluster_balance_blocked{job="althing",namespace="chat",instance="b",reason="clients_do_not_resume"}', values: '0x30 1x19 0x130' }
      - { series: 'althing_cluster_balance_blocked{job="althing",namespace="chat",instance="c",reason="no_movable_clients"}', values: '1x180' }
    alert_rule_test:
      - { eval_time: 62m, alertname: AlthingBalancingBlocked, exp_alerts: [] }
      - { eval_time: 78m, alertname: AlthingBalancingBlocked, exp_alerts: [] }
      - { eval_time: 125m, alertname: AlthingBalancingBlocked, exp_alerts: [] }
      - eval_time: 145m
        alertname: AlthingBalancingBlocked
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, reason: nodes_not_chosen }
            exp_annotations:
              summary: "althing cannot rebalance its sessions (nodes_not_chosen)"
              description: "Some nodes keep more than their share of the clients, so added nodes do not relieve them. althing cluster status names the nodes and the fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbalancingblocked
      - { eval_time: 175m, alertname: AlthingBalancingBlocked, exp_alerts: [] }

  - name: "AlthingAbsent: one of two clusters is gone"
    interval: 1m
    input_series:
      - { series: 'althing_build_info{job="xmpp",namespace="chat",instance="a"}', values: '1x3 stale' }
      - { series: 'althing_build_info{job="other",namespace="chat",instance="a"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingAbsent, exp_alerts: [] }
      - eval_time: 8m
        alertname: AlthingAbsent
        exp_alerts:
          - exp_labels: { severity: critical, job: xmpp, namespace: chat }
            exp_annotations:
              summary: "Prometheus cannot scrape any node of xmpp"
              description: "All nodes of this cluster are down, or Prometheus cannot reach them. If the cluster was deleted or its job renamed, the alert resolves after six hours."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingabsent
              runbook: deploy/alerts/README.md#althingabsent

  - name: "AlthingNotScraped: Prometheus has the rules, but never finds a node"
    interval: 1m
    input_series:
      - { series: 'up{job="database",namespace="chat",instance="a"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingNotScraped, exp_alerts: [] }
      - { eval_time: 14m, alertname: AlthingAbsent, exp_alerts: [] }
      - eval_time: 16m
        alertname: AlthingNotScraped
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "Prometheus has no Althing metrics"
              description: "No node has responded for 15 minutes. After an installation, check that the pods are running, that Prometheus lists them as targets, and that the NetworkPolicy admits the Prometheus namespace."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnotscraped
              runbook: deploy/alerts/README.md#althingnotscraped

  - name: "AlthingNodeUnreachable: one of two nodes does not answer"
    interval: 1m
    input_series:
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x3 0x20' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x3 stale' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x23' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x23' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingNodeUnreachable, exp_alerts: [] }
      - eval_time: 8m
        alertname: AlthingNodeUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "Prometheus cannot scrape a"
              description: "The process is down, crashing on startup, or unreachable."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodeunreachable
              runbook: deploy/alerts/README.md#althingnodeunreachable

  - name: "AlthingNodeUnreachable: a node in a job with any name, but not another program in that job"
    interval: 1m
    input_series:
      - { series: 'up{job="xmpp",namespace="chat",instance="a"}', values: '1x3 0x20' }
      - { series: 'althing_build_info{job="xmpp",namespace="chat",instance="a"}', values: '1x3 stale' }
      - { series: 'up{job="xmpp",namespace="chat",instance="database"}', values: '0x24' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingNodeUnreachable, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingNodeUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: xmpp, namespace: chat, instance: a }
            exp_annotations:
              summary: "Prometheus cannot scrape a"
              description: "The process is down, crashing on startup, or unreachable."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodeunreachable
              runbook: deploy/alerts/README.md#althingnodeunreachable

  - name: "AlthingNodeUnreachable: a pod that crashes before its first answer"
    interval: 1m
    input_series:
      - { series: 'up{job="xmpp",namespace="chat",instance="a",app_kubernetes_io_name="althing"}', values: '0x10' }
    alert_rule_test:
      - { eval_time: 1m, alertname: AlthingNodeUnreachable, exp_alerts: [] }
      - eval_time: 4m
        alertname: AlthingNodeUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: xmpp, namespace: chat, instance: a }
            exp_annotations:
              summary: "Prometheus cannot scrape a"
              description: "The process is down, crashing on startup, or unreachable."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodeunreachable
              runbook: deploy/alerts/README.md#althingnodeunreachable

  - name: "AlthingRestartsOften: a crash loop, but not that of another program"
    interval: 1m
    input_series:
      - { series: 'process_start_time_seconds{job="xmpp",namespace="chat",instance="a",pod_uid="1"}', values: '0x5 300x3 480x3 660x30' }
      - { series: 'althing_build_info{job="xmpp",namespace="chat",instance="a"}', values: '1x40' }
      - { series: 'up{job="xmpp",namespace="chat",instance="a"}', values: '1x40' }
      - { series: 'process_start_time_seconds{job="xmpp",namespace="chat",instance="database"}', values: '0+60x40' }
      - { series: 'up{job="xmpp",namespace="chat",instance="database"}', values: '1x40' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingRestartsOften, exp_alerts: [] }
      - eval_time: 14m
        alertname: AlthingRestartsOften
        exp_alerts:
          - exp_labels: { severity: warning, job: xmpp, namespace: chat, instance: a }
            exp_annotations:
              summary: "a restarted at least 3 times in 30 minutes"
              description: "The process keeps crashing. See kubectl logs --previous, and look for 'OOMKilled' and failed probes in kubectl describe pod."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingrestartsoften
              runbook: deploy/alerts/README.md#althingrestartsoften

  - name: "AlthingVersionSkew: a rollout that stopped half way"
    interval: 1m
    input_series:
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a",version="0.1.0"}', values: '1x120' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b",version="0.2.0"}', values: '1x120' }
    alert_rule_test:
      - { eval_time: 30m, alertname: AlthingVersionSkew, exp_alerts: [] }
      - eval_time: 70m
        alertname: AlthingVersionSkew
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "The nodes of althing have been running different versions for an hour"
              description: "An upgrade has stopped halfway. kubectl rollout status shows what it is waiting for."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingversionskew
              runbook: deploy/alerts/README.md#althingversionskew

  - name: "AlthingReloadFailed: a file with a wrong key"
    interval: 1m
    input_series:
      - { series: 'althing_config_last_reload_successful{job="althing",namespace="chat",instance="a"}', values: '1x5 0x20 1x10' }
      - { series: 'althing_config_last_reload_successful{job="althing",namespace="chat",instance="b"}', values: '1x35' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingReloadFailed, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingReloadFailed
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a rejected its new configuration and is still using the old one"
              description: "The node still works, but a restart would fail. althing check-config and the log name the error."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreloadfailed
              runbook: deploy/alerts/README.md#althingreloadfailed
      - { eval_time: 30m, alertname: AlthingReloadFailed, exp_alerts: [] }

  - name: "AlthingConfigurationsDiffer: one of two was not told"
    interval: 1m
    input_series:
      - { series: 'althing_config_hash{job="althing",namespace="chat",instance="a"}', values: '7x10 9x60' }
      - { series: 'althing_config_hash{job="althing",namespace="chat",instance="b"}', values: '7x70' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingConfigurationsDiffer, exp_alerts: [] }
      - { eval_time: 20m, alertname: AlthingConfigurationsDiffer, exp_alerts: [] }
      - eval_time: 50m
        alertname: AlthingConfigurationsDiffer
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "The nodes of althing have had different configurations for 30 minutes"
              description: "A file was changed or reloaded on some nodes only. Compare the files, and run althing reload on each node."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconfigurationsdiffer
              runbook: deploy/alerts/README.md#althingconfigurationsdiffer

  - name: "AlthingSessionsFell: half of the sessions are gone at once"
    interval: 1m
    input_series:
      - { series: 'althing_sessions{job="althing",namespace="chat",instance="a"}', values: '1000x20 500x60' }
      - { series: 'althing_sessions{job="althing",namespace="chat",instance="b"}', values: '1000x20 500x60' }
    alert_rule_test:
      - { eval_time: 19m, alertname: AlthingSessionsFell, exp_alerts: [] }
      - { eval_time: 21m, alertname: AlthingSessionsFell, exp_alerts: [] }
      - eval_time: 25m
        alertname: AlthingSessionsFell
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing lost more than 30% of its sessions in 10 minutes"
              description: "Many clients have lost their connections and have not come back."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingsessionsfell
              runbook: deploy/alerts/README.md#althingsessionsfell

  - name: "AlthingLoginsFail: three logins in four fail, four a second"
    interval: 1m
    input_series:
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",mechanism="PLAIN",result="success"}', values: '0+60x60' }
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",mechanism="PLAIN",result="failure"}', values: '0+180x60' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingLoginsFail, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingLoginsFail
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "More than half of the logins to althing are failing"
              description: "Someone is guessing passwords, or a client keeps retrying an old one. The log has the account and address of each attempt (login failed)."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginsfail
              runbook: deploy/alerts/README.md#althingloginsfail

  - name: "AlthingLoginsUnavailable: every second login cannot be checked"
    interval: 1m
    input_series:
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",mechanism="PLAIN",result="unavailable"}', values: '0+0x10 0+60x60' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingLoginsUnavailable, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingLoginsUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing cannot check logins"
              description: "The store is failing (AlthingStorageErrors, AlthingDatabaseUnavailable) or has no leader (AlthingRaftNoLeader), or an account source is failing (AlthingAccountSourceFails)."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginsunavailable
              runbook: deploy/alerts/README.md#althingloginsunavailable

  - name: "AlthingAccountSourceFails: one request to the directory fails each minute"
    interval: 1m
    input_series:
      - { series: 'althing_source_failures_total{job="althing",namespace="chat",instance="a",source="ldap"}', values: '0+0x10 0+1x60' }
    alert_rule_test:
      - { eval_time: 12m, alertname: AlthingAccountSourceFails, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingAccountSourceFails
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, source: ldap }
            exp_annotations:
              summary: "An account source (ldap) of althing is failing"
              description: "A directory, token issuer or web service is not returning usable responses. The log has the domain and the error (a source of accounts fails), and althing check login USER says what to do."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingaccountsourcefails
              runbook: deploy/alerts/README.md#althingaccountsourcefails

  - name: "AlthingSessionSetupSlow: one login in ten takes more than five seconds"
    interval: 1m
    input_series:
      - { series: 'althing_session_setup_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="2.5"}', values: '0+90x60' }
      - { series: 'althing_session_setup_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="5"}', values: '0+90x60' }
      - { series: 'althing_session_setup_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="10"}', values: '0+100x60' }
      - { series: 'althing_session_setup_duration_seconds_bucket{job="althing",namespace="chat",instance="a",le="+Inf"}', values: '0+100x60' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingSessionSetupSlow, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingSessionSetupSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "1% of the logins to althing take more than 2.5 s"
              description: "This resolves on its own if many clients are reconnecting. Otherwise check the CPU, AlthingRaftProposalSlow and AlthingStorageSlow."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingsessionsetupslow
              runbook: deploy/alerts/README.md#althingsessionsetupslow

  - name: "AlthingMessagesSlow: half of the messages are late on one node, and few on the other"
    interval: 1m
    input_series:
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="a",le="0.5"}', values: '0+30x60' }
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="a",le="2.5"}', values: '0+60x60' }
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="a",le="+Inf"}', values: '0+60x60' }
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="b",le="0.5"}', values: '0+58x60' }
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="b",le="2.5"}', values: '0+60x60' }
      - { series: 'althing_message_wait_seconds_bucket{job="althing",namespace="chat",instance="b",le="+Inf"}', values: '0+60x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingMessagesSlow, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingMessagesSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "10% of ordinary users' messages on a wait more than 0.5 s"
              description: "Even users who send one message at a time wait for the store. Run althing stats --top on each node."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmessagesslow
              runbook: deploy/alerts/README.md#althingmessagesslow

  - name: "AlthingConnectionChurn: a thousand connections, two hundred new ones a second"
    interval: 1m
    input_series:
      - { series: 'althing_connections{job="althing",namespace="chat",instance="a",listener="c2s"}', values: '1000x60' }
      - { series: 'althing_connections_accepted_total{job="althing",namespace="chat",instance="a",listener="c2s"}', values: '0+12000x60' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingConnectionChurn, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingConnectionChurn
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "More than 10% of the connections to althing are replaced each second"
              description: "Clients keep reconnecting. A common cause is a load balancer idle timeout shorter than the ping interval."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionchurn
              runbook: deploy/alerts/README.md#althingconnectionchurn

  - name: "AlthingConnectionsRejected: a full node, but not a banned client"
    interval: 1m
    input_series:
      - { series: 'althing_connections_rejected_total{job="althing",namespace="chat",instance="a",reason="limit"}', values: '0x5 0+10x60' }
      - { series: 'althing_connections_rejected_total{job="althing",namespace="chat",instance="a",reason="banned"}', values: '0x5 0+10x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingConnectionsRejected, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingConnectionsRejected
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, reason: limit }
            exp_annotations:
              summary: "a is rejecting connections (limit)"
              description: "New clients cannot connect, because a limit is reached or a PROXY header is missing."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionsrejected
              runbook: deploy/alerts/README.md#althingconnectionsrejected

  - name: "AlthingStanzasDropped: presences that meet full mailboxes; what the rules ask to drop is no matter"
    interval: 1m
    input_series:
      - { series: 'althing_stanzas_dropped_total{job="althing",namespace="chat",instance="a",reason="mailbox_full"}', values: '0x5 0+10x60' }
      - { series: 'althing_stanzas_dropped_total{job="althing",namespace="chat",instance="a",reason="rule"}', values: '0+10x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingStanzasDropped, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingStanzasDropped
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, reason: mailbox_full }
            exp_annotations:
              summary: "a is dropping stanzas (mailbox_full)"
              description: "Stanzas are not reaching their recipients because sessions cannot keep up or responses are looping."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstanzasdropped
              runbook: deploy/alerts/README.md#althingstanzasdropped

  - name: "AlthingMailboxesFull: four stanzas a second meet full mailboxes"
    interval: 1m
    input_series:
      - { series: 'althing_mailbox_full_total{job="althing",namespace="chat",instance="a"}', values: '0x5 0+240x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingMailboxesFull, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingMailboxesFull
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "Session mailboxes on a are full"
              description: "Senders are getting resource-constraint errors. One account is being flooded, or the node is short of CPU."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmailboxesfull
              runbook: deploy/alerts/README.md#althingmailboxesfull

  - name: "AlthingSlowConsumers: a hundred of a thousand clients within five minutes"
    interval: 1m
    input_series:
      - { series: 'althing_slow_consumers_total{job="althing",namespace="chat",instance="a"}', values: '0x20 20 40 60 80 100x60' }
      - { series: 'althing_sessions{job="althing",namespace="chat",instance="a"}', values: '1000x90' }
    alert_rule_test:
      - { eval_time: 19m, alertname: AlthingSlowConsumers, exp_alerts: [] }
      - eval_time: 26m
        alertname: AlthingSlowConsumers
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a disconnected more than 1% of its clients in 15 minutes, because they read too slowly"
              description: "A few slow clients are normal, usually phones with poor reception. Many at the same time indicate that the server's uplink is saturated."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingslowconsumers
              runbook: deploy/alerts/README.md#althingslowconsumers

  - name: "AlthingRoomRequestsWait: a lasting queue, but not a takeover, a busy node or an idle server"
    interval: 1m
    input_series:
      - { series: 'althing_room_requests_waiting{job="althing",namespace="chat",instance="a"}', values: '0 900 900 0x6 400x20' }
      - { series: 'althing_room_requests_waiting{job="althing",namespace="chat",instance="b"}', values: '20x30' }
      - { series: 'althing_room_requests_waiting{job="althing",namespace="idle",instance="c"}', values: '0x30' }
      - { series: 'althing_room_messages_total{job="althing",namespace="chat",instance="a"}', values: '0+6000x30' }
      - { series: 'althing_room_messages_total{job="althing",namespace="chat",instance="b"}', values: '0x30' }
      - { series: 'althing_room_messages_total{job="althing",namespace="idle",instance="c"}', values: '0x30' }
    alert_rule_test:
      - { eval_time: 2m, alertname: AlthingRoomRequestsWait, exp_alerts: [] }
      - { eval_time: 13m, alertname: AlthingRoomRequestsWait, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRoomRequestsWait
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "Room stanzas are backing up on a"
              description: "Room joins and messages are delayed for users on this node. After about a minute, queued stanzas bounce."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingroomrequestswait
              runbook: deploy/alerts/README.md#althingroomrequestswait

  - name: "AlthingCertificateExpires: a certificate for six days more; a node without one shows 0"
    interval: 1m
    input_series:
      - { series: 'althing_tls_certificate_expiry_timestamp_seconds{job="althing",namespace="chat",instance="a"}', values: '518400x120' }
      - { series: 'althing_tls_certificate_expiry_timestamp_seconds{job="althing",namespace="chat",instance="b"}', values: '0x120' }
      - { series: 'althing_tls_certificate_expiry_timestamp_seconds{job="althing",namespace="chat",instance="c"}', values: '7776000x120' }
    alert_rule_test:
      - { eval_time: 30m, alertname: AlthingCertificateExpires, exp_alerts: [] }
      - eval_time: 70m
        alertname: AlthingCertificateExpires
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The client-facing certificate on a expires in less than 7 days"
              description: "Clients and remote servers will refuse to connect when it expires. Its renewal has failed or is due."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingcertificateexpires
              runbook: deploy/alerts/README.md#althingcertificateexpires

  - name: "AlthingClusterCertificateExpires: a certificate for 13 days more, and one for 15"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_certificate_expiry_timestamp_seconds{job="althing",namespace="chat",instance="a"}', values: '1123200x120' }
      - { series: 'althing_cluster_certificate_expiry_timestamp_seconds{job="althing",namespace="chat",instance="b"}', values: '1296000x120' }
    alert_rule_test:
      - { eval_time: 30m, alertname: AlthingClusterCertificateExpires, exp_alerts: [] }
      - eval_time: 70m
        alertname: AlthingClusterCertificateExpires
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The cluster certificate on a expires in less than 14 days"
              description: "Peers will reject this node once it expires. Run althing cert cluster again with the same --dir and names: it replaces certificates that expire within 30 days."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingclustercertificateexpires
              runbook: deploy/alerts/README.md#althingclustercertificateexpires

  - name: "AlthingStorageErrors: one failed write"
    interval: 1m
    input_series:
      - { series: 'althing_storage_errors_total{job="althing",namespace="chat",instance="a"}', values: '0x5 1x60' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingStorageErrors, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingStorageErrors
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "Store reads or writes are failing on a"
              description: "The disk has failed, data is damaged, or the store's queue is full; the log says which."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageerrors
              runbook: deploy/alerts/README.md#althingstorageerrors

  - name: "AlthingStorageUnavailable: lasting timeouts, but not those of a start or of a database that is away"
    interval: 1m
    input_series:
      - { series: 'althing_storage_unavailable_total{job="althing",namespace="chat",instance="a"}', values: '0+60x20' }
      - { series: 'althing_storage_unavailable_total{job="althing",namespace="chat",instance="b"}', values: '0 200x20' }
      - { series: 'althing_storage_unavailable_total{job="althing",namespace="chat",instance="c"}', values: '0+60x20' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="c"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingStorageUnavailable, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingStorageUnavailable
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The store is not responding to a"
              description: "Reads and writes on this node keep timing out. See AlthingLinkDown, AlthingRaftFollowerLag and AlthingStorageFull."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageunavailable
              runbook: deploy/alerts/README.md#althingstorageunavailable

  - name: "AlthingStorageFull: the reserve is reached, and given back"
    interval: 1m
    input_series:
      - { series: 'althing_storage_full{job="althing",namespace="chat",instance="a"}', values: '0x5 1x5 0x20' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingStorageFull, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingStorageFull
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The disk of a is nearly full"
              description: "Less than storage.reserve_mib is free. Expand the volume; never delete files in the data directory."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragefull
              runbook: deploy/alerts/README.md#althingstoragefull
      - { eval_time: 15m, alertname: AlthingStorageFull, exp_alerts: [] }

  - name: "AlthingStorageFillsUp: a tenth of what is free goes each hour; a node without a disk is no matter"
    interval: 1m
    input_series:
      - { series: 'althing_storage_free_bytes{job="althing",namespace="chat",instance="a"}', values: '600000-1000x420' }
      - { series: 'althing_storage_free_bytes{job="althing",namespace="chat",instance="b"}', values: '600000x420' }
      - { series: 'althing_storage_free_bytes{job="althing",namespace="chat",instance="c"}', values: '0x420' }
    alert_rule_test:
      - { eval_time: 20m, alertname: AlthingStorageFillsUp, exp_alerts: [] }
      - eval_time: 2h
        alertname: AlthingStorageFillsUp
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The disk of a will be full within a day"
              description: "At the rate of the last six hours, the store will soon refuse new data. Expand the volume."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragefillsup
              runbook: deploy/alerts/README.md#althingstoragefillsup

  - name: "AlthingStorageSlow: one write in ten takes more than a second; reads are no matter"
    interval: 1m
    input_series:
      - { series: 'althing_storage_duration_seconds_bucket{job="althing",namespace="chat",instance="a",op="write",le="0.25"}', values: '0+90x60' }
      - { series: 'althing_storage_duration_seconds_bucket{job="althing",namespace="chat",instance="a",op="write",le="1"}', values: '0+90x60' }
      - { series: 'althing_storage_duration_seconds_bucket{job="althing",namespace="chat",instance="a",op="write",le="4"}', values: '0+100x60' }
      - { series: 'althing_storage_duration_seconds_bucket{job="althing",namespace="chat",instance="a",op="write",le="+Inf"}', values: '0+100x60' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingStorageSlow, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingStorageSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "1% of the writes on a take more than 0.5 s"
              description: "Write latency is mostly fsync time. Give the node a dedicated disk, preferably with power-loss protection."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageslow
              runbook: deploy/alerts/README.md#althingstorageslow

  - name: "AlthingStorageQueueLong: a disk that stands still"
    interval: 1m
    input_series:
      - { series: 'althing_storage_queue_commands{job="althing",namespace="chat",instance="a"}', values: '10 4000 9000x20' }
    alert_rule_test:
      - { eval_time: 1m, alertname: AlthingStorageQueueLong, exp_alerts: [] }
      - { eval_time: 2m, alertname: AlthingStorageQueueLong, exp_alerts: [] }
      - eval_time: 5m
        alertname: AlthingStorageQueueLong
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "The write queue of a is half full"
              description: "The disk cannot keep up (AlthingStorageSlow). When the queue is full, requests are refused with resource-constraint."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragequeuelong
              runbook: deploy/alerts/README.md#althingstoragequeuelong

  - name: "AlthingFileCopiesMissing: a replica that is stuck, but not one that catches up"
    interval: 1m
    input_series:
      - { series: 'althing_file_copies_missing{job="althing",namespace="chat",instance="a"}', values: '40x30' }
      - { series: 'althing_file_copies_missing{job="althing",namespace="chat",instance="b"}', values: '9000-100x30' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingFileCopiesMissing, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingFileCopiesMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a is missing copies of uploaded files and is not catching up"
              description: "Some uploaded files are under-replicated. Check this replica's links, its log and its free space: copies need twice storage.reserve_mib."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfilecopiesmissing
              runbook: deploy/alerts/README.md#althingfilecopiesmissing

  - name: "AlthingFilesUnavailable: the only node with some files restarts, and later fails"
    interval: 1m
    input_series:
      - { series: 'althing_files_unavailable{job="althing",namespace="chat",instance="a"}', values: '0 2 2 0x6 2x20' }
    alert_rule_test:
      - { eval_time: 15m, alertname: AlthingFilesUnavailable, exp_alerts: [] }
      - eval_time: 22m
        alertname: AlthingFilesUnavailable
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "Some uploaded files are not on any running node of althing"
              description: "These files cannot be downloaded, because only nodes that are down have them."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfilesunavailable
              runbook: deploy/alerts/README.md#althingfilesunavailable

  - name: "AlthingConnectionsNearLimit: not a short peak"
    interval: 1m
    input_series:
      - { series: 'althing_connections_utilization_ratio{job="althing",namespace="chat",instance="a"}', values: '0.5 0.9 0.9 0.5x6 0.85x20' }
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="capacity"}', values: '0 2 2 0x6 2x20' }
    alert_rule_test:
      - { eval_time: 8m, alertname: AlthingConnectionsNearLimit, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingConnectionsNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a is at 85% of its connection limit"
              description: "At the limit, the node refuses clients. More nodes would help: add one, or raise limits.connections if memory allows. See docs/operators/sizing.md."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionsnearlimit

  - name: "AlthingStoreIsTheLimit: two nodes of three wait for commits, not one"
    interval: 1m
    input_series:
      - { series: 'althing_chat_stage_seconds_count{job="althing",namespace="chat",instance="a",stage="commit"}', values: '0+60x70' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="commit",le="0.5"}', values: '0x70' }
      - { series: 'althing_chat_stage_seconds_count{job="althing",namespace="chat",instance="b",stage="commit"}', values: '0+60x70' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="b",stage="commit",le="0.5"}', values: '0+60x30 1800x39' }
      - { series: 'althing_chat_stage_seconds_count{job="althing",namespace="chat",instance="c",stage="commit"}', values: '0+60x70' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="c",stage="commit",le="0.5"}', values: '0+60x70' }
    alert_rule_test:
      - { eval_time: 30m, alertname: AlthingStoreIsTheLimit, exp_alerts: [] }
      - eval_time: 50m
        alertname: AlthingStoreIsTheLimit
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "Chats on most nodes of althing are waiting for the store"
              description: "More nodes do not make commits faster. Give the store or the database faster disks or more CPU. Run althing health, and see docs/operators/sizing.md."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoreisthelimit

  - name: "AlthingFileDescriptorsNearLimit: nine in ten descriptors are open"
    interval: 1m
    input_series:
      - { series: 'process_open_fds{job="althing",namespace="chat",instance="a"}', values: '100x5 18000x60' }
      - { series: 'process_max_fds{job="althing",namespace="chat",instance="a"}', values: '20000x65' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x65' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingFileDescriptorsNearLimit, exp_alerts: [] }
      - { eval_time: 10m, alertname: AlthingFileDescriptorsNearLimit, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingFileDescriptorsNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a is using more than 80% of its file descriptors"
              description: "Each connection needs one. Raise the hard limit on open files (for containers, in the runtime), or add nodes."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfiledescriptorsnearlimit
              runbook: deploy/alerts/README.md#althingfiledescriptorsnearlimit

  - name: "AlthingDatabaseUnavailable: not a failover, and not one node"
    interval: 1m
    input_series:
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="a"}', values: '1 1 0 1 0x10 1x5' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="b"}', values: '1 1 0 1x5 0x5 1x5' }
    alert_rule_test:
      - { eval_time: 2m, alertname: AlthingDatabaseUnavailable, exp_alerts: [] }
      - { eval_time: 3m, alertname: AlthingDatabaseUnavailable, exp_alerts: [] }
      - { eval_time: 8m, alertname: AlthingDatabaseUnavailable, exp_alerts: [] }
      - eval_time: 11m
        alertname: AlthingDatabaseUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "No node of althing can use its database"
              description: "Logins are failing and messages cannot be stored. Each node logs the reason."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseunavailable
              runbook: deploy/alerts/README.md#althingdatabaseunavailable
      - { eval_time: 16m, alertname: AlthingDatabaseUnavailable, exp_alerts: [] }

  - name: "AlthingDatabaseUnavailable: a new cluster gets five minutes"
    interval: 1m
    input_series:
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="a"}', values: '0x10' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x10' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x10' }
      - { series: 'process_start_time_seconds{job="althing",namespace="chat",instance="a"}', values: '0x10' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingDatabaseUnavailable, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingDatabaseUnavailable
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "No node of althing can use its database"
              description: "Logins are failing and messages cannot be stored. Each node logs the reason."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseunavailable
              runbook: deploy/alerts/README.md#althingdatabaseunavailable

  - name: "AlthingNodeWithoutDatabase: one node, but not all of them"
    interval: 1m
    input_series:
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="a"}', values: '1 0x20' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="b"}', values: '1x9 0x10' }
    alert_rule_test:
      - { eval_time: 2m, alertname: AlthingNodeWithoutDatabase, exp_alerts: [] }
      - eval_time: 5m
        alertname: AlthingNodeWithoutDatabase
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a cannot use the database, but other nodes can"
              description: "This node is not ready, and its connected clients get errors. Check its network, its password file and pg_hba.conf, and whether the database has reached max_connections."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodewithoutdatabase
              runbook: deploy/alerts/README.md#althingnodewithoutdatabase
      - { eval_time: 15m, alertname: AlthingNodeWithoutDatabase, exp_alerts: [] }

  - name: "AlthingDatabaseFull: one node notices it now and then"
    interval: 1m
    input_series:
      - { series: 'althing_database_full{job="althing",namespace="chat",instance="a"}', values: '0x4 1 0 0 1 0x10' }
      - { series: 'althing_database_full{job="althing",namespace="chat",instance="b"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingDatabaseFull, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingDatabaseFull
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "The database disk of althing is full"
              description: "New messages, accounts and contacts are refused. Expand the database disk; never delete files in pg_wal."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabasefull
              runbook: deploy/alerts/README.md#althingdatabasefull
      - { eval_time: 15m, alertname: AlthingDatabaseFull, exp_alerts: [] }

  - name: "AlthingDatabaseLostCommits: a failover to a standby that was behind"
    interval: 1m
    input_series:
      - { series: 'althing_database_lost_commits_total{job="althing",namespace="chat",instance="a"}', values: '0x5 1x70' }
      - { series: 'althing_database_lost_commits_total{job="althing",namespace="chat",instance="b"}', values: '0x75' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingDatabaseLostCommits, exp_alerts: [] }
      - eval_time: 6m
        alertname: AlthingDatabaseLostCommits
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "The database of althing has lost acknowledged data"
              description: "The database has lost committed transactions: a lagging standby was promoted, a backup was restored, or it crashed before flushing."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaselostcommits
              runbook: deploy/alerts/README.md#althingdatabaselostcommits
      - eval_time: 1h
        alertname: AlthingDatabaseLostCommits
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "The database of althing has lost acknowledged data"
              description: "The database has lost committed transactions: a lagging standby was promoted, a backup was restored, or it crashed before flushing."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaselostcommits
              runbook: deploy/alerts/README.md#althingdatabaselostcommits
      - { eval_time: 70m, alertname: AlthingDatabaseLostCommits, exp_alerts: [] }

  - name: "AlthingDatabaseNotDurable: for long, but not just after a failover"
    interval: 1m
    input_series:
      - { series: 'althing_database_durable{job="althing",namespace="chat",instance="a"}', values: '1 0x9 1x5 0x20' }
      - { series: 'althing_database_durable{job="althing",namespace="chat",instance="b"}', values: '1x37' }
    alert_rule_test:
      - { eval_time: 10m, alertname: AlthingDatabaseNotDurable, exp_alerts: [] }
      - { eval_time: 20m, alertname: AlthingDatabaseNotDurable, exp_alerts: [] }
      - eval_time: 35m
        alertname: AlthingDatabaseNotDurable
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "A database crash or failover could lose data that althing has acknowledged"
              description: "Nothing is lost yet. fsync or synchronous_commit is off, or all standbys are asynchronous; the log says which."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabasenotdurable
              runbook: deploy/alerts/README.md#althingdatabasenotdurable

  - name: "AlthingDatabaseRetries: all the time, but not in one failover"
    interval: 1m
    input_series:
      - { series: 'althing_database_retries_total{job="althing",namespace="chat",instance="a"}', values: '0+30x20' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'althing_database_retries_total{job="althing",namespace="chat",instance="b"}', values: '0 200x20' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="b"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingDatabaseRetries, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingDatabaseRetries
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "Database transactions on a keep failing"
              description: "Messages are delayed and may bounce, usually because of lock timeouts. Look in pg_stat_activity for a long transaction, VACUUM FULL or REINDEX on the tables althing_*, and for commits that wait for a standby."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseretries
              runbook: deploy/alerts/README.md#althingdatabaseretries

  - name: "AlthingWebhookLag: also if another node takes the webhook over"
    interval: 1m
    input_series:
      - { series: 'althing_webhook_lag_seconds{job="althing",namespace="chat",instance="a"}', values: '0+60x8 0x10' }
      - { series: 'althing_webhook_lag_seconds{job="althing",namespace="chat",instance="b"}', values: '0x8 540+60x5 0x4' }
    alert_rule_test:
      - { eval_time: 10m, alertname: AlthingWebhookLag, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingWebhookLag
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "Webhook delivery from althing is more than 5 minutes behind"
              description: "Nothing is lost yet. althing webhook list names the webhook and its last error; without an error, the endpoint is too slow, or a replay is under way."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingwebhooklag
              runbook: deploy/alerts/README.md#althingwebhooklag
      - { eval_time: 16m, alertname: AlthingWebhookLag, exp_alerts: [] }

  - name: "AlthingWebhookGap: for an hour"
    interval: 1m
    input_series:
      - { series: 'althing_webhook_gaps_total{job="althing",namespace="chat",instance="a"}', values: '0x5 1x70' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingWebhookGap, exp_alerts: [] }
      - eval_time: 7m
        alertname: AlthingWebhookGap
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "Events of althing were deleted before a webhook received them"
              description: "An application has missed events; althing webhook list shows which one."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingwebhookgap
              runbook: deploy/alerts/README.md#althingwebhookgap
      - { eval_time: 70m, alertname: AlthingWebhookGap, exp_alerts: [] }

  - name: "AlthingDatabaseConnectionFlapping: not while a node waits for a take-over, and not after it"
    interval: 1m
    input_series:
      - { series: 'althing_database_connects_total{job="althing",namespace="chat",instance="a"}', values: '0+1x30' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'althing_database_connects_total{job="althing",namespace="chat",instance="b"}', values: '0+60x15 900x15' }
      - { series: 'althing_database_up{job="althing",namespace="chat",instance="b"}', values: '0x15 1x15' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingDatabaseConnectionFlapping, exp_alerts: [] }
      - eval_time: 15m
        alertname: AlthingDatabaseConnectionFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a keeps reconnecting to the database"
              description: "The write connection breaks about once a minute or more often. Nothing is lost, but messages are delayed."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseconnectionflapping
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
      - eval_time: 19m
        alertname: AlthingDatabaseConnectionFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a keeps reconnecting to the database"
              description: "The write connection breaks about once a minute or more often. Nothing is lost, but messages are delayed."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseconnectionflapping
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
      - eval_time: 28m
        alertname: AlthingDatabaseConnectionFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a keeps reconnecting to the database"
              description: "The write connection breaks about once a minute or more often. Nothing is lost, but messages are delayed."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseconnectionflapping
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping

  - name: "AlthingServiceFlapping: no node serves in every second scrape, and no other critical alert notices"
    interval: 1m
    input_series:
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: '1x80' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x80' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x80' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1x80' }
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="a"}', values: '1 1 1 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 1x60' }
      - { series: 'althing_cluster_serving{job="althing",namespace="chat",instance="b"}', values: '1 1 1 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 0 1 1x60' }
    promql_expr_test:
      - expr: group by (alertname) (count_over_time(ALERTS{severity="critical", alertstate="firing"}[1h]))
        eval_time: 30m
        exp_samples: [{ labels: '{alertname="AlthingServiceFlapping"}', value: 1 }]
    alert_rule_test:
      - { eval_time: 7m, alertname: AlthingServiceFlapping, exp_alerts: [] }
      - { eval_time: 35m, alertname: AlthingServiceFlapping, exp_alerts: [] }
      - eval_time: 8m
        alertname: AlthingServiceFlapping
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing was down at least 3 times in 10 minutes"
              description: "The service keeps failing and coming back, so clients keep losing their connections."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingserviceflapping
              runbook: deploy/alerts/README.md#althingserviceflapping

  - name: "AlthingServiceFlapping: nodes that fail in turn are no outage; a crashing last node is"
    interval: 1m
    input_series:
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '0 1 0 1 0 1 0 1 0x20' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="a"}', values: 'stale 1 stale 1 stale 1 stale 1 stale' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1 0 1 0 1 0 1 0 1 1 0 1 0 1 0 1x9' }
      - { series: 'althing_build_info{job="althing",namespace="chat",instance="b"}', values: '1 stale 1 stale 1 stale 1 stale 1 1 stale 1 stale 1 stale 1x9' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingServiceFlapping, exp_alerts: [] }
      - eval_time: 14m
        alertname: AlthingServiceFlapping
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing was down at least 3 times in 10 minutes"
              description: "The service keeps failing and coming back, so clients keep losing their connections."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingserviceflapping
              runbook: deploy/alerts/README.md#althingserviceflapping

  - name: "AlthingDrainWaits: b waits for three minutes, a for ever"
    interval: 1m
    input_series:
      - { series: 'althing_drain_deferrals_total{job="althing",namespace="chat",instance="a"}', values: '0+300x20' }
      - { series: 'althing_drain_deferrals_total{job="althing",namespace="chat",instance="b"}', values: '0+300x3 900x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingDrainWaits, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingDrainWaits
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a has been waiting 10 minutes to be drained"
              description: "Stopping this node would break quorum, usually because another replica is down or behind."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdrainwaits
              runbook: deploy/alerts/README.md#althingdrainwaits

  - name: "AlthingOutboxNearlyFull: the outbox moves to another node"
    interval: 1m
    input_series:
      - { series: 'althing_s2s_outbox_usage_ratio{job="althing",namespace="chat",instance="a"}', values: '0.5x5 0.9x2 0x20' }
      - { series: 'althing_s2s_outbox_usage_ratio{job="althing",namespace="chat",instance="b"}', values: '0x8 0.9x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingOutboxNearlyFull, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingOutboxNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "A federation outbox of althing is more than 80% full"
              description: "Messages to a remote server will soon bounce. althing servers names it, and althing check domain DOMAIN says why it cannot be reached."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingoutboxnearlyfull
              runbook: deploy/alerts/README.md#althingoutboxnearlyfull

  - name: "AlthingOutboxesStuck: other servers accept stanzas, then none does"
    interval: 1m
    input_series:
      - { series: 'althing_s2s_outbox_messages{job="althing",namespace="chat",instance="a"}', values: '150x90' }
      - { series: 'althing_s2s_outgoing_stanzas_total{job="althing",namespace="chat",instance="a",outcome="sent"}', values: '0+1x40 40x50' }
    alert_rule_test:
      - { eval_time: 60m, alertname: AlthingOutboxesStuck, exp_alerts: [] }
      - eval_time: 80m
        alertname: AlthingOutboxesStuck
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has messages queued for remote servers and has sent none for 30 minutes"
              description: "At least 100 messages are queued, and no remote server is accepting any. The cause is probably local: check DNS, outgoing connections to port 5269, and the certificate, with althing check."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingoutboxesstuck
              runbook: deploy/alerts/README.md#althingoutboxesstuck

  - name: "AlthingBackupOld: none for an hour, then one that only a knows"
    interval: 5m
    input_series:
      - { series: 'althing_last_backup_timestamp_seconds{job="althing",namespace="chat",instance="a"}', values: '0x11 3600x600' }
      - { series: 'althing_last_backup_timestamp_seconds{job="althing",namespace="chat",instance="b"}', values: '0x612' }
    alert_rule_test:
      - { eval_time: 30m, alertname: AlthingBackupOld, exp_alerts: [] }
      - { eval_time: 2930m, alertname: AlthingBackupOld, exp_alerts: [] }
      - eval_time: 2960m
        alertname: AlthingBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "The last backup of althing is more than 2 days old"
              description: "No backup has succeeded for two days. Run althing health, or check the log of your timer or CronJob."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbackupold
              runbook: deploy/alerts/README.md#althingbackupold

  - name: "AlthingBackupPointOverdue: a first base, an outage from minute 30 to 50, and a node that lags"
    interval: 1m
    input_series:
      - { series: 'althing_backup_restorable_timestamp_seconds{job="althing",namespace="chat",instance="a"}', values: '0x14 900+60x15 1800x19 3060+60x9' }
      - { series: 'althing_backup_restorable_timestamp_seconds{job="althing",namespace="chat",instance="b"}', values: '0x14 900x45' }
      - { series: 'althing_backup_restorable_max_age_seconds{job="althing",namespace="chat",instance="a"}', values: '300x60' }
      - { series: 'althing_backup_restorable_max_age_seconds{job="althing",namespace="chat",instance="b"}', values: '300x60' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }
      - { eval_time: 29m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }
      - { eval_time: 39m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }
      - eval_time: 42m
        alertname: AlthingBackupPointOverdue
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "The newest restorable point of althing is overdue"
              description: "Continuous backups have written no point for at least ten minutes. Run althing backup list, and check the destination."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbackuppointoverdue
              runbook: deploy/alerts/README.md#althingbackuppointoverdue
      - { eval_time: 52m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }

  - name: "AlthingBackupPointOverdue: not for daily backups, nor without a destination"
    interval: 5m
    input_series:
      - { series: 'althing_backup_restorable_timestamp_seconds{job="althing",namespace="chat",instance="a"}', values: '60x600' }
      - { series: 'althing_backup_restorable_max_age_seconds{job="althing",namespace="chat",instance="a"}', values: '172800x600' }
      - { series: 'althing_backup_restorable_timestamp_seconds{job="althing",namespace="manual",instance="a"}', values: '60x600' }
      - { series: 'althing_backup_restorable_max_age_seconds{job="althing",namespace="manual",instance="a"}', values: '0x600' }
    alert_rule_test:
      - { eval_time: 60m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }
      - { eval_time: 2960m, alertname: AlthingBackupPointOverdue, exp_alerts: [] }

  - name: "AlthingDirectoryFailing: a short outage, then a long one"
    interval: 1m
    input_series:
      - { series: 'althing_directories_failing{job="althing",namespace="chat",instance="a"}', values: '1x9 0x9 1x20' }
    alert_rule_test:
      - { eval_time: 25m, alertname: AlthingDirectoryFailing, exp_alerts: [] }
      - eval_time: 37m
        alertname: AlthingDirectoryFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing cannot synchronize with a directory"
              description: "Users who have left may keep their sessions and permissions. althing directory status shows the cause."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdirectoryfailing

  - name: "AlthingMemoryNearLimit: b knows no limit"
    interval: 1m
    input_series:
      - { series: 'process_resident_memory_bytes{job="althing",namespace="chat",instance="a"}', values: '800x10 900x20' }
      - { series: 'althing_memory_limit_bytes{job="althing",namespace="chat",instance="a"}', values: '1000x30' }
      - { series: 'process_resident_memory_bytes{job="althing",namespace="chat",instance="b"}', values: '900x30' }
      - { series: 'althing_memory_limit_bytes{job="althing",namespace="chat",instance="b"}', values: '0x30' }
    alert_rule_test:
      - { eval_time: 10m, alertname: AlthingMemoryNearLimit, exp_alerts: [] }
      - eval_time: 17m
        alertname: AlthingMemoryNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a is using more than 85% of its memory"
              description: "At the limit, the kernel kills the node and its sessions end. Give it more memory, add nodes, or lower limits.connections."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmemorynearlimit
              runbook: deploy/alerts/README.md#althingmemorynearlimit

  - name: "AlthingPanic: before the first scrape, and later"
    interval: 1m
    input_series:
      - { series: 'althing_panics_total{job="althing",namespace="chat",instance="a"}', values: '1x80 2x10' }
      - { series: 'process_start_time_seconds{job="althing",namespace="chat",instance="a"}', values: '0x90' }
    alert_rule_test:
      - eval_time: 5m
        alertname: AlthingPanic
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "A task on a has panicked"
              description: "This is a bug. Housekeeping restarts automatically, but a session or request may have failed. Search the log for panicked."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingpanic
      - { eval_time: 70m, alertname: AlthingPanic, exp_alerts: [] }
      - eval_time: 85m
        alertname: AlthingPanic
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "A task on a has panicked"
              description: "This is a bug. Housekeeping restarts automatically, but a session or request may have failed. Search the log for panicked."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingpanic

  - name: "AlthingJobFailing: a always fails, b also succeeds, c failed once and handed the job over"
    interval: 1m
    input_series:
      - { series: 'althing_job_failures_total{job="althing",namespace="chat",instance="a",task="upload_expiry"}', values: '0x9 1x9 2x9 3x9 4x9' }
      - { series: 'althing_job_last_success_timestamp_seconds{job="althing",namespace="chat",instance="a",task="upload_expiry"}', values: '0x49' }
      - { series: 'althing_job_failures_total{job="althing",namespace="chat",instance="b",task="upload_expiry"}', values: '0+1x49' }
      - { series: 'althing_job_last_success_timestamp_seconds{job="althing",namespace="chat",instance="b",task="upload_expiry"}', values: '0+60x49' }
      - { series: 'althing_job_failures_total{job="althing",namespace="chat",instance="c",task="upload_expiry"}', values: '0x9 1x39' }
      - { series: 'althing_job_last_success_timestamp_seconds{job="althing",namespace="chat",instance="c",task="upload_expiry"}', values: '0x49' }
    alert_rule_test:
      - { eval_time: 25m, alertname: AlthingJobFailing, exp_alerts: [] }
      - eval_time: 35m
        alertname: AlthingJobFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, task: upload_expiry }
            exp_annotations:
              summary: "The periodic job upload_expiry keeps failing on a"
              description: "Its work, such as deleting expired data, is not being done. The node's log has the error."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingjobfailing

  - name: "AlthingNeedsAttention: not for a notice, or for a critical condition"
    interval: 1m
    input_series:
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="clock"}', values: '2x10' }
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="backup"}', values: '1x10' }
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="disk"}', values: '3x10' }
      - { series: 'althing_health_condition{job="althing",namespace="other",instance="b",condition="disk"}', values: '2x10' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingNeedsAttention, exp_alerts: [] }
      - eval_time: 6m
        alertname: AlthingNeedsAttention
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, condition: clock }
            exp_annotations:
              summary: "The health condition clock needs attention"
              description: "Run althing health to see the problem and its fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingneedsattention
          - exp_labels: { severity: warning, job: althing, namespace: other, condition: disk }
            exp_annotations:
              summary: "The health condition disk needs attention"
              description: "Run althing health to see the problem and its fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingneedsattention

  - name: "AlthingCriticalCondition: any condition on any node, also one that the rules do not know"
    interval: 1m
    input_series:
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="new"}', values: '2x10' }
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="b",condition="new"}', values: '3x10' }
      - { series: 'althing_health_condition{job="althing",namespace="chat",instance="a",condition="sso"}', values: '2x10' }
    alert_rule_test:
      - { eval_time: 1m, alertname: AlthingCriticalCondition, exp_alerts: [] }
      - eval_time: 2m
        alertname: AlthingCriticalCondition
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, condition: new }
            exp_annotations:
              summary: "The health condition new of althing is critical"
              description: "Users are affected now. Run althing health to see the problem and its fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingcriticalcondition
      - eval_time: 6m
        alertname: AlthingNeedsAttention
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, condition: sso }
            exp_annotations:
              summary: "The health condition sso needs attention"
              description: "Run althing health to see the problem and its fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingneedsattention

  - name: "AlthingChatBudgetFastBurn: after a good hour, a filter delays each chat for ten minutes"
    interval: 1m
    input_series:
      - { series: 'althing_chat_seconds_count{job="althing",namespace="chat",instance="a"}', values: '0+60x120' }
      - { series: 'althing_chat_seconds_bucket{job="althing",namespace="chat",instance="a",le="1"}', values: '0+60x60 3600x9 3660+60x49' }
      - { series: 'althing_chat_stage_seconds_count{job="althing",namespace="chat",instance="a",stage="filters"}', values: '0+60x120' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="filters",le="0.5"}', values: '0+60x60 3600x9 3660+60x49' }
    alert_rule_test:
      - { eval_time: 64m, alertname: AlthingChatBudgetFastBurn, exp_alerts: [] }
      - eval_time: 70m
        alertname: AlthingChatBudgetFastBurn
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, objective: chats, speed: fast }
            exp_annotations:
              summary: "Many chats on althing take more than a second, mostly in the stage filters on a"
              description: "Users are waiting for their messages. The first screen of the dashboard shows the time by stage and node, and althing health suggests a fix."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatbudgetfastburn
      - { eval_time: 110m, alertname: AlthingChatBudgetFastBurn, exp_alerts: [] }

  - name: "AlthingChatBudgetSlowBurn: one chat in a hundred is slow, and Prometheus 3 scrapes the node"
    interval: 1m
    input_series:
      - { series: 'althing_chat_seconds_count{job="althing",namespace="chat",instance="a"}', values: '0+100x120' }
      - { series: 'althing_chat_seconds_bucket{job="althing",namespace="chat",instance="a",le="1.0"}', values: '0+99x120' }
    alert_rule_test:
      - { eval_time: 60m, alertname: AlthingChatBudgetSlowBurn, exp_alerts: [] }
      - eval_time: 100m
        alertname: AlthingChatBudgetSlowBurn
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, objective: chats, speed: slow }
            exp_annotations:
              summary: "More than 0.5% of the chats on althing take more than a second"
              description: "The objective has been missed over the last three days and the last six hours. Look for a pattern in the dashboard's graph of slow chats."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatbudgetslowburn

  - name: "AlthingChatsStuck: one stall passes, and a later one lasts"
    interval: 1m
    input_series:
      - { series: 'althing_chat_oldest_seconds{job="althing",namespace="chat",instance="a",stage="commit"}', values: '0 8 0 0 30+60x5' }
    alert_rule_test:
      - { eval_time: 2m, alertname: AlthingChatsStuck, exp_alerts: [] }
      - eval_time: 5m
        alertname: AlthingChatsStuck
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, instance: a, stage: commit }
            exp_annotations:
              summary: "Chats are stuck in the stage commit on a"
              description: "For a minute, the oldest chat in this stage has been waiting more than 5 s. Run althing health."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatsstuck

  - name: "AlthingChatStageSlow: a plug-in delays half of the chats"
    interval: 1m
    input_series:
      - { series: 'althing_chat_stage_seconds_count{job="althing",namespace="chat",instance="a",stage="plugins"}', values: '0+60x20' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="plugins",le="0.5"}', values: '0+30x20' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="plugins",le="1"}', values: '0+30x20' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="plugins",le="2"}', values: '0+60x20' }
      - { series: 'althing_chat_stage_seconds_bucket{job="althing",namespace="chat",instance="a",stage="plugins",le="+Inf"}', values: '0+60x20' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingChatStageSlow, exp_alerts: [] }
      - eval_time: 8m
        alertname: AlthingChatStageSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a, stage: plugins }
            exp_annotations:
              summary: "10% of the chats on a spend more than a second in the stage plugins"
              description: "Users of this node are waiting for their messages. Run althing health."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatstageslow

  - name: "AlthingLoginBudgetFastBurn: after a good hour, no login gets a session"
    interval: 1m
    input_series:
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",result="success"}', values: '0+10x80' }
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",result="unavailable"}', values: '0x80' }
      - { series: 'althing_binds_refused_total{job="althing",namespace="chat",instance="a",reason="unavailable"}', values: '0x60 10+10x19' }
    alert_rule_test:
      - { eval_time: 64m, alertname: AlthingLoginBudgetFastBurn, exp_alerts: [] }
      - eval_time: 70m
        alertname: AlthingLoginBudgetFastBurn
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat, objective: logins, speed: fast }
            exp_annotations:
              summary: "althing is failing many logins"
              description: "The server cannot check logins or start sessions. Wrong passwords do not count. Run althing health, and althing why for the reasons."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginbudgetfastburn

  - name: "AlthingLoginBudgetSlowBurn: one login in a hundred cannot be checked"
    interval: 1m
    input_series:
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",result="success"}', values: '0+99x120' }
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",result="unavailable"}', values: '0+1x120' }
      - { series: 'althing_binds_refused_total{job="althing",namespace="chat",instance="a",reason="unavailable"}', values: '0x120' }
    alert_rule_test:
      - { eval_time: 60m, alertname: AlthingLoginBudgetSlowBurn, exp_alerts: [] }
      - eval_time: 100m
        alertname: AlthingLoginBudgetSlowBurn
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, objective: logins, speed: slow }
            exp_annotations:
              summary: "althing is failing more than 0.5% of the logins"
              description: "The objective has been missed over the last three days and the last six hours. althing why lists the failed logins and their reasons."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginbudgetslowburn

  - name: "AlthingLoginsUnavailable: password guesses are throttled"
    interval: 1m
    input_series:
      - { series: 'althing_logins_total{job="althing",namespace="chat",instance="a",result="unavailable"}', values: '0+600x20' }
      - { series: 'althing_logins_slowed_total{job="althing",namespace="chat",instance="a",action="refused"}', values: '0+600x20' }
    alert_rule_test:
      - { eval_time: 15m, alertname: AlthingLoginsUnavailable, exp_alerts: [] }

  - name: "AlthingReplicaFlushSlow: each flush takes 0.7 s"
    interval: 1m
    input_series:
      - { series: 'althing_raft_flush_seconds_count{job="althing",namespace="chat",instance="a",group="store"}', values: '0+60x20' }
      - { series: 'althing_raft_flush_seconds_bucket{job="althing",namespace="chat",instance="a",group="store",le="0.25"}', values: '0x20' }
      - { series: 'althing_raft_flush_seconds_bucket{job="althing",namespace="chat",instance="a",group="store",le="1"}', values: '0+60x20' }
      - { series: 'althing_raft_flush_seconds_bucket{job="althing",namespace="chat",instance="a",group="store",le="+Inf"}', values: '0+60x20' }
    alert_rule_test:
      - { eval_time: 5m, alertname: AlthingReplicaFlushSlow, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingReplicaFlushSlow
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "10% of the disk flushes on a take more than 0.25 s"
              description: "The other replicas hide this from users, but once one of them stops, each chat waits for this disk. Fix it before the next upgrade."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreplicaflushslow

  - name: "AlthingRaftFollowerLag: only the leader knows that a replica is behind"
    interval: 1m
    input_series:
      - { series: 'althing_raft_follower_lag_entries{job="althing",namespace="chat",instance="a",group="store"}', values: '0+2000x20' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }
      - eval_time: 12m
        alertname: AlthingRaftFollowerLag
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, group: store }
            exp_annotations:
              summary: "A replica is more than 10,000 entries behind in the Raft group store"
              description: "Wait if the lag is shrinking. Otherwise the node's disk, CPU or link is too slow."
              runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftfollowerlag
              runbook: deploy/alerts/README.md#althingraftfollowerlag

  - name: "AlthingRaftFollowerLag: at 1,100 entries a second, a current follower is scraped 50 s before the leader"
    interval: 1m
    input_series:
      - { series: 'althing_raft_last_log_index{job="althing",namespace="chat",instance="a",group="store"}', values: '55000+66000x20' }
      - { series: 'althing_raft_applied_index{job="althing",namespace="chat",instance="b",group="store"}', values: '0+66000x20' }
      - { series: 'althing_raft_follower_lag_entries{job="althing",namespace="chat",instance="a",group="store"}', values: '2x20' }
    alert_rule_test:
      - { eval_time: 15m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }

  - name: "AlthingRoutesDiffer: while clients return, one node is scraped 50 s before the other"
    interval: 1m
    input_series:
      - { series: 'althing_routes{job="althing",namespace="chat",instance="a"}', values: '5000+6000x20' }
      - { series: 'althing_routes{job="althing",namespace="chat",instance="b"}', values: '0+6000x20' }
    alert_rule_test:
      - { eval_time: 6m, alertname: AlthingRoutesDiffer, exp_alerts: [] }
