# Tests of the alerts: each has a case in which it is quiet, and one in which it fires. Run by `make ops`, or
#   promtool test rules deploy/alerts/althing.test.yml
rule_files: [althing.rules.yml]
evaluation_interval: 1m
group_eval_order: [althing.recording, althing.raft, althing.cluster, althing.service, althing.store, althing.database]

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
              runbook: deploy/alerts/README.md#althingrafttwoleaders

  - name: "AlthingRaftQuorumLost: three voters, one of them is left"
    interval: 1m
    input_series:
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x60' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="b",group="routes"}', values: '3x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x10 0x50' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x5 0x55' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingRaftQuorumLost, exp_alerts: [] }
      - eval_time: 13m
        alertname: AlthingRaftQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has lost the majority of its replicas"
              runbook: deploy/alerts/README.md#althingraftquorumlost

  - name: "AlthingRaftNoFaultTolerance: three voters, two of them are left"
    interval: 1m
    input_series:
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x60' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="b",group="routes"}', values: '3x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x5 0x55' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - { eval_time: 10m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing stops if one more replica fails"
              runbook: deploy/alerts/README.md#althingraftnofaulttolerance

  - name: "All replicas answer Prometheus, but first one and then all are cut off from the others"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="a"}', values: '1x4 0x14 -1x10' }
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="b"}', values: '1x4 -1x25' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x30' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 14m, alertname: AlthingRaftNoFaultTolerance, exp_alerts: [] }
      - eval_time: 17m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing stops if one more replica fails"
              runbook: deploy/alerts/README.md#althingraftnofaulttolerance
      - { eval_time: 19m, alertname: AlthingRaftQuorumLost, exp_alerts: [] }
      - eval_time: 23m
        alertname: AlthingRaftQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has lost the majority of its replicas"
              runbook: deploy/alerts/README.md#althingraftquorumlost

  - name: "The majority is not lost if only Prometheus cannot reach it"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_replicas_may_fail{job="althing",namespace="chat",instance="a"}', values: '1x20' }
      - { series: 'althing_raft_voters{job="althing",namespace="chat",instance="a",group="routes"}', values: '3x20' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x20' }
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
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x30' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '0x30' }
      - { series: 'up{job="althing",namespace="chat",instance="d"}', values: '1x30' }
    alert_rule_test:
      - { eval_time: 20m, alertname: AlthingRaftFollowerLag, exp_alerts: [] }
      - eval_time: 20m
        alertname: AlthingRaftNoFaultTolerance
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing stops if one more replica fails"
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
              runbook: deploy/alerts/README.md#althingraftproposalslow

  - name: "AlthingMemberMissing: five members, scaled down to three pods"
    interval: 1m
    input_series:
      - { series: 'althing_cluster_members{job="althing",namespace="chat",instance="a"}', values: '5x60' }
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="c"}', values: '1x60' }
      - { series: 'up{job="althing",namespace="chat",instance="d"}', values: '1x9 stale' }
      - { series: 'up{job="althing",namespace="chat",instance="e"}', values: '1x9 stale' }
    alert_rule_test:
      - { eval_time: 9m, alertname: AlthingMemberMissing, exp_alerts: [] }
      - { eval_time: 20m, alertname: AlthingMemberMissing, exp_alerts: [] }
      - eval_time: 30m
        alertname: AlthingMemberMissing
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat }
            exp_annotations:
              summary: "althing has more members than Prometheus has targets"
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
              summary: "No node of althing serves clients"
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
              summary: "No node of althing serves clients"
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
              summary: "No node of althing serves clients"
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
              summary: "a does not serve clients"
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
              summary: "More than 8 MiB wait on a to be sent to b (lane tasks)"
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
              summary: "The nodes of althing refuse more than 1% of the tasks from other nodes"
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
              summary: "The route tables of the nodes of althing differ"
              runbook: deploy/alerts/README.md#althingroutesdiffer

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
              summary: "No node of xmpp answers Prometheus any more"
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
              summary: "Prometheus has no metrics of Althing"
              runbook: deploy/alerts/README.md#althingnotscraped

  - name: "AlthingNodeUnreachable: one of two nodes does not answer"
    interval: 1m
    input_series:
      - { series: 'up{job="althing",namespace="chat",instance="a"}', values: '1x3 0x20' }
      - { series: 'up{job="althing",namespace="chat",instance="b"}', values: '1x23' }
    alert_rule_test:
      - { eval_time: 4m, alertname: AlthingNodeUnreachable, exp_alerts: [] }
      - eval_time: 8m
        alertname: AlthingNodeUnreachable
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a does not answer Prometheus"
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
              summary: "a does not answer Prometheus"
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
              summary: "a does not answer Prometheus"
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
              summary: "The nodes of althing have run different versions for an hour"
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
              summary: "a refused its new configuration and uses the old one"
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
              summary: "More than half of the logins to althing fail"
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
              summary: "A source of accounts (ldap) of althing fails"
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
              summary: "10% of the messages of ordinary users on a wait more than 0.5 s"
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
              summary: "a rejects connections (limit)"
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
              summary: "a drops stanzas (mailbox_full)"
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
              summary: "Mailboxes of sessions on a are full"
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
              summary: "Stanzas on a keep waiting for their rooms"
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
              summary: "The certificate for clients on a has less than 7 days left"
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
              summary: "The certificate for other nodes on a has less than 14 days left"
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
              summary: "Reads or writes of the store fail on a"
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
              summary: "a gets no answers from the store"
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
              summary: "a lacks copies of uploaded files and does not catch up"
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
              summary: "No running node of althing has some of the uploaded files"
              runbook: deploy/alerts/README.md#althingfilesunavailable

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
              summary: "a uses more than 80% of its file descriptors"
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
              summary: "The disk of the database of althing is full"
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
              runbook: deploy/alerts/README.md#althingdatabaselostcommits
      - eval_time: 1h
        alertname: AlthingDatabaseLostCommits
        exp_alerts:
          - exp_labels: { severity: critical, job: althing, namespace: chat }
            exp_annotations:
              summary: "The database of althing has lost acknowledged data"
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
              summary: "A crash or a failover of the database of althing can lose acknowledged data"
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
              summary: "Transactions of a keep failing"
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
              summary: "Events of althing have waited for a webhook for more than 5 minutes"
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
              summary: "Events of althing were deleted before a webhook got them"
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
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
      - eval_time: 19m
        alertname: AlthingDatabaseConnectionFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a keeps reconnecting to the database"
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
      - eval_time: 28m
        alertname: AlthingDatabaseConnectionFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: althing, namespace: chat, instance: a }
            exp_annotations:
              summary: "a keeps reconnecting to the database"
              runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping
