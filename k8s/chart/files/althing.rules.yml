# Recording and alerting rules for Prometheus. README.md explains each alert, and althing.test.yml tests it.
#
# The labels `job` and `namespace` identify a cluster. The job can have any name, and `namespace` can be missing.
# Each selector contains job!="", which the chart replaces with the job of its release.
# README.md says how to set the address in `runbook_url`.
groups:
  - name: althing.recording
    rules:
      - record: instance:althing:up
        # The targets that are nodes, since a job can include other programs. A target that is down counts if it has been
        # a node, or if it is labelled as one and has not responded for a day.
        expr: >-
          max by (job, namespace, instance) (up{job!=""} and on (job, namespace, instance) althing_build_info{job!=""}
          or up{job!=""} == 0 and on (job, namespace, instance)
          (last_over_time(althing_build_info{job!=""}[1d]) or last_over_time(instance:althing:up{job!=""}[1h])
          or max_over_time(up{job!="", job="althing"}[1d]) == 0
          or max_over_time(up{job!="", app_kubernetes_io_name="althing"}[1d]) == 0))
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
      - record: job:althing:available
        # 1 while at least one node answers, and has a lease, its leaders and its database.
        expr: >-
          max by (job, namespace) (instance:althing:up{job!=""}
          unless on (job, namespace, instance) althing_cluster_serving{job!=""} == 0
          unless on (job, namespace, instance) althing_raft_has_leader{job!=""} == 0
          unless on (job, namespace, instance) althing_database_up{job!=""} == 0)
          or 0 * job:althing:nodes{job!=""}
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
      - record: job:althing:unchecked_logins:increase5m
        # A login that is refused because of too many wrong passwords also ends as `unavailable`, but some seconds later.
        # So the refusals have a longer window.
        expr: >-
          sum by (job, namespace) (clamp_min(sum by (job, namespace, instance)
          (increase(althing_logins_total{job!="", result="unavailable"}[5m])
          or -increase(althing_logins_slowed_total{job!="", action="refused"}[6m])), 0))

  # 99.5% of the chats take at most a second, and 99.5% of the logins get no server error. The other 0.5% are the error budget.
  - name: althing.objectives
    rules:
      - record: job:althing:objective_events:increase5m
        expr: >-
          sum by (job, namespace) (increase(althing_chat_seconds_count{job!=""}[5m]))
        labels: { objective: chats }
      - record: job:althing:objective_misses:increase5m
        # Prometheus 3 writes the bound as 1.0.
        expr: >-
          clamp_min(sum by (job, namespace) (increase(althing_chat_seconds_count{job!=""}[5m])
          - ignoring (le) increase(althing_chat_seconds_bucket{job!="", le=~"1|1[.]0"}[5m])), 0)
        labels: { objective: chats }
      - record: job:althing:objective_events:increase5m
        # Wrong passwords do not count, so that guessing cannot hide an outage.
        expr: >-
          sum by (job, namespace) (increase(althing_logins_total{job!="", result="success"}[5m]))
          + job:althing:unchecked_logins:increase5m{job!=""}
        labels: { objective: logins }
      - record: job:althing:objective_misses:increase5m
        # A refused binding follows a login that counted as a success.
        expr: >-
          job:althing:unchecked_logins:increase5m{job!=""} + sum by (job, namespace)
          (increase(althing_binds_refused_total{job!="", reason=~"unavailable|binds_waiting"}[5m]))
        labels: { objective: logins }

      # A long window shows that much of the budget is gone, and a short one that the problem continues. A quiet server
      # needs at least 10 misses. The subqueries count each miss five times, however often the rules are evaluated.
      - record: job:althing:objective_burning
        # 14.4 times the budget for an hour, or 6 times for six hours, use 2% or 5% of a month's budget.
        expr: >-
          (sum_over_time(job:althing:objective_misses:increase5m{job!=""}[1h:1m]) >= 5 * 10)
          > 14.4 * 0.005 * sum_over_time(job:althing:objective_events:increase5m{job!=""}[1h:1m])
          and job:althing:objective_misses:increase5m{job!=""}
          > 14.4 * 0.005 * job:althing:objective_events:increase5m{job!=""}
          or (sum_over_time(job:althing:objective_misses:increase5m{job!=""}[6h:1m]) >= 5 * 30)
          > 6 * 0.005 * sum_over_time(job:althing:objective_events:increase5m{job!=""}[6h:1m])
          and sum_over_time(job:althing:objective_misses:increase5m{job!=""}[30m:1m])
          > 6 * 0.005 * sum_over_time(job:althing:objective_events:increase5m{job!=""}[30m:1m])
        labels: { speed: fast }
      - record: job:althing:objective_burning
        expr: >-
          (sum_over_time(job:althing:objective_misses:increase5m{job!=""}[3d:1m]) >= 5 * 30)
          > 0.005 * sum_over_time(job:althing:objective_events:increase5m{job!=""}[3d:1m])
          and sum_over_time(job:althing:objective_misses:increase5m{job!=""}[6h:1m])
          > 0.005 * sum_over_time(job:althing:objective_events:increase5m{job!=""}[6h:1m])
        labels: { speed: slow }

      - record: instance:althing:slow_stages:increase5m
        # Half a second, because two stages can add up to a slow chat.
        expr: >-
          sum by (job, namespace, instance, stage) (increase(althing_chat_stage_seconds_count{job!=""}[5m])
          - ignoring (le) increase(althing_chat_stage_seconds_bucket{job!="", le="0.5"}[5m])) >= 0.5
      - record: job:althing:slowest_stage
        # The stage and node that delay the most chats now, or else in the last six hours. The alerts name them only in
        # their summary, because a change of their labels would resolve them.
        expr: >-
          topk by (job, namespace) (1, instance:althing:slow_stages:increase5m{job!=""})
          or on (job, namespace) topk by (job, namespace) (1, sum_over_time(instance:althing:slow_stages:increase5m{job!=""}[6h]))

      - alert: AlthingChatBudgetFastBurn
        expr: >-
          job:althing:objective_burning{job!="", objective="chats", speed="fast"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: >-
            Many chats on {{ $labels.job }} take more than a second
            {{- with printf "job:althing:slowest_stage{job=%q, namespace=%q}" $labels.job $labels.namespace | query -}}
            , mostly in the stage {{ . | first | label "stage" }} on {{ . | first | label "instance" }}{{ end }}
          description: "Users are waiting for their messages. The first screen of the dashboard shows the time by stage and node, and althing health suggests a fix."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatbudgetfastburn
      - alert: AlthingChatBudgetSlowBurn
        expr: >-
          job:althing:objective_burning{job!="", objective="chats", speed="slow"}
          unless ignoring (speed) job:althing:objective_burning{job!="", speed="fast"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            More than 0.5% of the chats on {{ $labels.job }} take more than a second
            {{- with printf "job:althing:slowest_stage{job=%q, namespace=%q}" $labels.job $labels.namespace | query -}}
            , mostly in the stage {{ . | first | label "stage" }} on {{ . | first | label "instance" }}{{ end }}
          description: "The objective has been missed over the last three days and the last six hours. Look for a pattern in the dashboard's graph of slow chats."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatbudgetslowburn
      - alert: AlthingChatsStuck
        # A chat reaches the histograms only when it is finished, so the budget does not notice these.
        expr: >-
          max by (job, namespace, instance, stage) (althing_chat_oldest_seconds{job!=""}) > 5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Chats are stuck in the stage {{ $labels.stage }} on {{ $labels.instance }}"
          description: "For a minute, the oldest chat in this stage has been waiting more than 5 s. Run althing health."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatsstuck
      - alert: AlthingChatStageSlow
        # One slow node of many uses little of the budget. The start of a node does not count, as in AlthingRaftProposalSlow.
        expr: >-
          histogram_quantile(0.9, sum by (job, namespace, instance, stage, le)
          (rate(althing_chat_stage_seconds_bucket{job!=""}[5m]))) > 1
          and instance:althing:slow_stages:increase5m{job!=""} >= 5
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 360
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "10% of the chats on {{ $labels.instance }} spend more than a second in the stage {{ $labels.stage }}"
          description: "Users of this node are waiting for their messages. Run althing health."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingchatstageslow
      - alert: AlthingLoginBudgetFastBurn
        expr: >-
          job:althing:objective_burning{job!="", objective="logins", speed="fast"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} is failing many logins"
          description: "The server cannot check logins or start sessions. Wrong passwords do not count. Run althing health, and althing why for the reasons."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginbudgetfastburn
      - alert: AlthingLoginBudgetSlowBurn
        expr: >-
          job:althing:objective_burning{job!="", objective="logins", speed="slow"}
          unless ignoring (speed) job:althing:objective_burning{job!="", speed="fast"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is failing more than 0.5% of the logins"
          description: "The objective has been missed over the last three days and the last six hours. althing why lists the failed logins and their reasons."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginbudgetslowburn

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
          description: "Nobody can log in or change anything. Usually most replicas are down or cannot reach each other."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnoleader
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
          description: "This node is partitioned from the cluster and is not serving clients, while the others continue. Check its network, its clock and its certificate (althing check-config)."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnodewithoutleader
          runbook: deploy/alerts/README.md#althingraftnodewithoutleader
      - alert: AlthingRaftTwoLeaders
        # Prometheus keeps the last values of a deleted pod for about two scrape intervals, of up to a minute each.
        expr: >-
          sum by (job, namespace, group) (althing_raft_is_leader{job!=""}) > 1
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The Raft group {{ $labels.group }} of {{ $labels.job }} has two leaders"
          description: "One leader is partitioned, or the nodes have formed two clusters (split brain). Compare althing cluster status on both."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingrafttwoleaders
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
          summary: "{{ $labels.job }} has lost quorum"
          description: "The service is down because no node can reach a majority of the replicas. Start the missing ones."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftquorumlost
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
          summary: "{{ $labels.job }} will lose quorum if one more replica fails"
          description: "A replica has been down, drained, unreachable or without a current copy for ten minutes. Bring it back before any other maintenance, or add a node that can replace it."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftnofaulttolerance
          runbook: deploy/alerts/README.md#althingraftnofaulttolerance
      - alert: AlthingTooFewCopies
        # A serving node that knows all leaders has no other reason for this condition.
        expr: >-
          max by (job, namespace) (althing_health_condition{job!="", condition="quorum"} == 3
          and on (job, namespace, instance) althing_cluster_serving{job!=""} == 1
          unless on (job, namespace, instance) althing_raft_has_leader{job!=""} == 0)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} cannot store messages"
          description: "The replicas have a leader, but too few of them have a current copy of the store. Start any replica that is down."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingtoofewcopies
          runbook: deploy/alerts/README.md#althingtoofewcopies
      - alert: AlthingReplicaStuck
        # A retry that makes progress for a moment must not reset the alert.
        expr: >-
          max by (job, namespace) (max_over_time(althing_cluster_copies{job!="", state="stuck"}[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A replica of {{ $labels.job }} cannot get a current copy of the store"
          description: "Its disk is full, its transfer keeps failing, or it is not catching up. althing health shows the cause and the fix."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreplicastuck
          runbook: deploy/alerts/README.md#althingreplicastuck
      - alert: AlthingRaftLeaderFlapping
        # A node that stops hands its leadership over, so the changes of a rollout do not count.
        expr: >-
          max by (job, namespace, group) (increase(althing_raft_leader_changes_total{job!=""}[15m])) >= 4
          unless on (job, namespace) instance:althing:uptime_seconds{job!=""} < 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of the Raft group {{ $labels.group }} changed at least 4 times in 15 minutes"
          description: "Heartbeats are arriving too late. Look for a CPU limit (there should be none), a stalling disk (AlthingStorageSlow) or packet loss (AlthingLinkFlapping)."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftleaderflapping
          runbook: deploy/alerts/README.md#althingraftleaderflapping
      - alert: AlthingRaftFollowerLag
        # The leader knows the true lag, but does not name the replica. Nodes are scraped at different moments, so a node's
        # own index is compared with the log of a minute ago. That never overstates its lag, and works with each release.
        expr: >-
          max by (job, namespace, group) (althing_raft_last_log_index{job!=""} offset 1m) - on (job, namespace, group)
          group_right () althing_raft_applied_index{job!=""} > 10000
          unless on (job, namespace, instance, group) althing_raft_is_voter{job!="", group="store"} == 0
          or on (job, namespace, group) max by (job, namespace, group) (althing_raft_follower_lag_entries{job!=""}) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ or $labels.instance "A replica" }} is more than 10,000 entries behind in the Raft group {{ $labels.group }}'
          description: "Wait if the lag is shrinking. Otherwise the node's disk, CPU or link is too slow."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftfollowerlag
          runbook: deploy/alerts/README.md#althingraftfollowerlag
      - alert: AlthingReplicaFlushSlow
        # An idle replica flushes so rarely that one stall would be more than 10%.
        expr: >-
          histogram_quantile(0.9, sum by (job, namespace, instance, le)
          (rate(althing_raft_flush_seconds_bucket{job!=""}[5m]))) > 0.25
          and sum by (job, namespace, instance) (increase(althing_raft_flush_seconds_count{job!=""}[5m])) >= 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "10% of the disk flushes on {{ $labels.instance }} take more than 0.25 s"
          description: "The other replicas hide this from users, but once one of them stops, each chat waits for this disk. Fix it before the next upgrade."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreplicaflushslow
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
          description: "Logins (routes) or writes (store) are slow. Commits wait for the slowest disk or link in the quorum: compare the 'Store time' and 'Link queues' panels across the replicas."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingraftproposalslow
          runbook: deploy/alerts/README.md#althingraftproposalslow

  - name: althing.cluster
    rules:
      - alert: AlthingMemberMissing
        # After scaling down, each node stays a member for `cluster.remove_after_s` (10 minutes).
        # A lost replica stays one until its replacement is filled.
        expr: >-
          max by (job, namespace) (althing_cluster_members{job!=""}) > on (job, namespace)
          max_over_time(job:althing:nodes{job!=""}[15m])
          unless on (job, namespace) althing_cluster_copies{job!="", state=~"filling|stuck"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has more members than Prometheus has targets"
          description: "A member has been missing from Prometheus for more than 15 minutes. The leader removes it after cluster.remove_after_s, but never goes below the number of replicas."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmembermissing
          runbook: deploy/alerts/README.md#althingmembermissing
      - alert: AlthingNobodyServes
        expr: >-
          max by (job, namespace) (althing_cluster_serving{job!=""}) == 0
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} is serving clients"
          description: "The service is down: see AlthingRaftNoLeader. If there is a leader, its log says why it grants no leases."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnobodyserves
          runbook: deploy/alerts/README.md#althingnobodyserves
      - alert: AlthingNodeNotServing
        # A node has no lease before it has joined, and between its drain and its stop.
        expr: >-
          althing_cluster_serving{job!=""} == 0
          unless on (job, namespace, instance) instance:althing:uptime_seconds{job!=""} < 300
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not serving clients"
          description: "The node has no lease from the leader. It is partitioned, has not joined within five minutes, or was drained or removed and is still running."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodenotserving
          runbook: deploy/alerts/README.md#althingnodenotserving
      - alert: AlthingDrainWaits
        # The chart stops the pod all the same after `drainTimeoutSeconds` (15 minutes), unless a replica is making progress.
        expr: >-
          rate(althing_drain_deferrals_total{job!=""}[3m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has been waiting 10 minutes to be drained"
          description: "Stopping this node would break quorum, usually because another replica is down or behind."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdrainwaits
          runbook: deploy/alerts/README.md#althingdrainwaits
      - alert: AlthingNodeSuspendedOften
        expr: >-
          increase(althing_cluster_suspensions_total{job!=""}[15m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lost contact with the cluster at least 3 times in 15 minutes"
          description: "The node's lease keeps expiring. Look for short network outages, a machine that stalls (swapping, live migration) or an overloaded leader."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodesuspendedoften
          runbook: deploy/alerts/README.md#althingnodesuspendedoften
      - alert: AlthingNodesDown
        # Only the leader counts, and only nodes that did not stop in order.
        expr: >-
          sum by (job, namespace) (increase(althing_cluster_nodes_down_total{job!=""}[30m])) >= 2
        labels: { severity: warning }
        annotations:
          summary: "Nodes of {{ $labels.job }} failed at least twice in 30 minutes"
          description: "Nodes crashed or were partitioned, and their sessions ended. Graceful shutdowns do not count."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodesdown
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
          description: "Both nodes are running, but one cannot connect to the other; its log says why."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkdown
          runbook: deploy/alerts/README.md#althinglinkdown
      - alert: AlthingLinkFlapping
        expr: >-
          increase(althing_link_connects_total{job!=""}[15m]) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps reconnecting to {{ $labels.peer }} (lane {{ $labels.lane }})"
          description: "The connection breaks about once a minute. Nothing is lost, but stanzas are delayed."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkflapping
          runbook: deploy/alerts/README.md#althinglinkflapping
      - alert: AlthingLinkCongested
        expr: >-
          althing_link_waiting_bytes{job!=""} > 8388608
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "More than 8 MiB are queued on {{ $labels.instance }} for {{ $labels.peer }} (lane {{ $labels.lane }})"
          description: "The peer is stuck or overloaded, or the network is saturated. At 16 MiB, senders get errors."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althinglinkcongested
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
          summary: "The nodes of {{ $labels.job }} are rejecting more than 1% of the tasks from other nodes"
          description: "A node is suspended (AlthingNodeNotServing) or far behind (AlthingRaftFollowerLag)."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingtasksrefused
          runbook: deploy/alerts/README.md#althingtasksrefused
      - alert: AlthingRoutesDiffer
        # Nodes are scraped at different moments. So one table must stay above another for two whole minutes.
        expr: >-
          max by (job, namespace) (min_over_time(althing_routes{job!=""}[2m]))
          - min by (job, namespace) (max_over_time(althing_routes{job!=""}[2m])
          unless on (job, namespace, instance) althing_cluster_serving{job!=""} == 0) > 100 + 0.1 * max
          by (job, namespace) (althing_routes{job!=""})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Route tables differ between the nodes of {{ $labels.job }}"
          description: "A node is not applying the Raft log (AlthingRaftFollowerLag), or this is a bug."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingroutesdiffer
          runbook: deploy/alerts/README.md#althingroutesdiffer
      - alert: AlthingBalancingBlocked
        # A blocked node runs briefly at each retry, which must not restart the delay. Clients that cannot be moved need no action.
        expr: >-
          max by (job, namespace, reason)
          (avg_over_time(althing_cluster_balance_blocked{job!="", reason!="no_movable_clients"}[30m])) > 0.5
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} cannot rebalance its sessions ({{ $labels.reason }})"
          description: "Some nodes keep more than their share of the clients, so added nodes do not relieve them. althing cluster status names the nodes and the fix."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbalancingblocked

  - name: althing.service
    rules:
      - alert: AlthingAbsent
        # While another cluster responds, AlthingNotScraped cannot take over. Then this alert lasts as long as the targets.
        expr: >-
          (group by (job, namespace) (last_over_time(althing_build_info{job!=""}[6h]))
          or group by (job, namespace) (job:althing:nodes{job!=""} and job:althing:nodes{job!=""} offset 15m)
          and on () althing_build_info{job!=""})
          unless on (job, namespace) althing_build_info{job!=""}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}"
          description: "All nodes of this cluster are down, or Prometheus cannot reach them. If the cluster was deleted or its job renamed, the alert resolves after six hours."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingabsent
          runbook: deploy/alerts/README.md#althingabsent
      - alert: AlthingNotScraped
        # After an installation, Prometheus has the rules before the first node runs.
        expr: >-
          absent(althing_build_info{job!=""})
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no Althing metrics"
          description: "No node has responded for 15 minutes. After an installation, check that the pods are running, that Prometheus lists them as targets, and that the NetworkPolicy admits the Prometheus namespace."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnotscraped
          runbook: deploy/alerts/README.md#althingnotscraped
      - alert: AlthingServiceFlapping
        # Each recovery restarts the `for` of the other critical alerts, so short outages never reach it.
        expr: >-
          resets(job:althing:available{job!=""}[10m]) >= 3
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} was down at least 3 times in 10 minutes"
          description: "The service keeps failing and coming back, so clients keep losing their connections."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingserviceflapping
          runbook: deploy/alerts/README.md#althingserviceflapping
      - alert: AlthingNodeUnreachable
        expr: >-
          instance:althing:up{job!=""} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "The process is down, crashing on startup, or unreachable."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodeunreachable
          runbook: deploy/alerts/README.md#althingnodeunreachable
      - alert: AlthingRestartsOften
        # With the label `pod_uid` of the chart, a new pod has a new series: rollouts do not count.
        expr: >-
          max by (job, namespace, instance) (changes(process_start_time_seconds{job!=""}[30m])) >= 3
          and on (job, namespace, instance) instance:althing:up{job!=""}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarted at least 3 times in 30 minutes"
          description: "The process keeps crashing. See kubectl logs --previous, and look for 'OOMKilled' and failed probes in kubectl describe pod."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingrestartsoften
          runbook: deploy/alerts/README.md#althingrestartsoften
      - alert: AlthingVersionSkew
        expr: >-
          count by (job, namespace) (count by (job, namespace, version) (althing_build_info{job!=""})) > 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} have been running different versions for an hour"
          description: "An upgrade has stopped halfway. kubectl rollout status shows what it is waiting for."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingversionskew
          runbook: deploy/alerts/README.md#althingversionskew
      - alert: AlthingReloadFailed
        # Both metrics are 0 until a node has joined its cluster.
        expr: >-
          althing_config_last_reload_successful{job!=""} == 0 unless althing_config_hash{job!=""} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejected its new configuration and is still using the old one"
          description: "The node still works, but a restart would fail. althing check-config and the log name the error."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingreloadfailed
          runbook: deploy/alerts/README.md#althingreloadfailed
      - alert: AlthingConfigurationsDiffer
        expr: >-
          max by (job, namespace) (althing_config_hash{job!=""}) != min by (job, namespace)
          (althing_config_hash{job!=""} != 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The nodes of {{ $labels.job }} have had different configurations for 30 minutes"
          description: "A file was changed or reloaded on some nodes only. Compare the files, and run althing reload on each node."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconfigurationsdiffer
          runbook: deploy/alerts/README.md#althingconfigurationsdiffer
      - alert: AlthingSessionsFell
        expr: >-
          job:althing_sessions:sum{job!=""} < 0.7 * (job:althing_sessions:sum{job!=""} offset 10m) and
          (job:althing_sessions:sum{job!=""} offset 10m) > 100
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} lost more than 30% of its sessions in 10 minutes"
          description: "Many clients have lost their connections and have not come back."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingsessionsfell
          runbook: deploy/alerts/README.md#althingsessionsfell
      - alert: AlthingLoginsFail
        expr: >-
          sum by (job, namespace) (rate(althing_logins_total{job!="", result="failure"}[5m])) / sum by (job, namespace)
          (rate(althing_logins_total{job!=""}[5m])) > 0.5 and sum by (job, namespace)
          (rate(althing_logins_total{job!=""}[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than half of the logins to {{ $labels.job }} are failing"
          description: "Someone is guessing passwords, or a client keeps retrying an old one. The log has the account and address of each attempt (login failed)."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginsfail
          runbook: deploy/alerts/README.md#althingloginsfail
      - alert: AlthingLoginsUnavailable
        expr: >-
          job:althing:unchecked_logins:increase5m{job!=""} > 30
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} cannot check logins"
          description: "The store is failing (AlthingStorageErrors, AlthingDatabaseUnavailable) or has no leader (AlthingRaftNoLeader), or an account source is failing (AlthingAccountSourceFails)."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingloginsunavailable
          runbook: deploy/alerts/README.md#althingloginsunavailable
      - alert: AlthingAccountSourceFails
        expr: >-
          sum by (job, namespace, source) (increase(althing_source_failures_total{job!=""}[10m])) > 3
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "An account source ({{ $labels.source }}) of {{ $labels.job }} is failing"
          description: "A directory, token issuer or web service is not returning usable responses. The log has the domain and the error (a source of accounts fails), and althing check login USER says what to do."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingaccountsourcefails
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
          description: "This resolves on its own if many clients are reconnecting. Otherwise check the CPU, AlthingRaftProposalSlow and AlthingStorageSlow."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingsessionsetupslow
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
          summary: "10% of ordinary users' messages on {{ $labels.instance }} wait more than 0.5 s"
          description: "Even users who send one message at a time wait for the store. Run althing stats --top on each node."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmessagesslow
          runbook: deploy/alerts/README.md#althingmessagesslow
      - alert: AlthingConnectionChurn
        expr: >-
          sum by (job, namespace) (rate(althing_connections_accepted_total{job!=""}[5m])) / sum by (job, namespace)
          (althing_connections{job!=""}) > 0.1 and sum by (job, namespace) (althing_connections{job!=""}) > 100
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 10% of the connections to {{ $labels.job }} are replaced each second"
          description: "Clients keep reconnecting. A common cause is a load balancer idle timeout shorter than the ping interval."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionchurn
          runbook: deploy/alerts/README.md#althingconnectionchurn
      - alert: AlthingConnectionsNearLimit
        # The health condition has the thresholds: it starts at 80%, and ends below 75%.
        expr: >-
          althing_connections_utilization_ratio{job!=""}
          and on (job, namespace, instance) althing_health_condition{job!="", condition="capacity"} >= 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is at {{ $value | humanizePercentage }} of its connection limit"
          description: "At the limit, the node refuses clients. More nodes would help: add one, or raise limits.connections if memory allows. See docs/operators/sizing.md."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionsnearlimit
      - alert: AlthingConnectionsRejected
        expr: >-
          rate(althing_connections_rejected_total{job!="", reason!="banned"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections ({{ $labels.reason }})"
          description: "New clients cannot connect, because a limit is reached or a PROXY header is missing."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingconnectionsrejected
          runbook: deploy/alerts/README.md#althingconnectionsrejected
      - alert: AlthingStanzasDropped
        expr: >-
          rate(althing_stanzas_dropped_total{job!="", reason=~"mailbox_full|loop"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping stanzas ({{ $labels.reason }})"
          description: "Stanzas are not reaching their recipients because sessions cannot keep up or responses are looping."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstanzasdropped
          runbook: deploy/alerts/README.md#althingstanzasdropped
      - alert: AlthingMailboxesFull
        expr: >-
          rate(althing_mailbox_full_total{job!=""}[5m]) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Session mailboxes on {{ $labels.instance }} are full"
          description: "Senders are getting resource-constraint errors. One account is being flooded, or the node is short of CPU."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmailboxesfull
          runbook: deploy/alerts/README.md#althingmailboxesfull
      - alert: AlthingSlowConsumers
        expr: >-
          increase(althing_slow_consumers_total{job!=""}[15m]) > 10 + 0.01 * althing_sessions{job!=""}
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} disconnected more than 1% of its clients in 15 minutes, because they read too slowly"
          description: "A few slow clients are normal, usually phones with poor reception. Many at the same time indicate that the server's uplink is saturated."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingslowconsumers
          runbook: deploy/alerts/README.md#althingslowconsumers
      - alert: AlthingRoomRequestsWait
        # More than one second's messages of all rooms: on a busy server, some requests always wait for their commit.
        expr: >-
          althing_room_requests_waiting{job!=""} > on (job, namespace) group_left () sum by (job, namespace)
          (rate(althing_room_messages_total{job!=""}[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Room stanzas are backing up on {{ $labels.instance }}"
          description: "Room joins and messages are delayed for users on this node. After about a minute, queued stanzas bounce."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingroomrequestswait
          runbook: deploy/alerts/README.md#althingroomrequestswait
      - alert: AlthingOutboxNearlyFull
        # Not by instance: another node may take the outbox over.
        expr: >-
          max by (job, namespace) (althing_s2s_outbox_usage_ratio{job!=""}) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A federation outbox of {{ $labels.job }} is more than 80% full"
          description: "Messages to a remote server will soon bounce. althing servers names it, and althing check domain DOMAIN says why it cannot be reached."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingoutboxnearlyfull
          runbook: deploy/alerts/README.md#althingoutboxnearlyfull
      - alert: AlthingOutboxesStuck
        # A few messages for a server that is down are usual.
        expr: >-
          sum by (job, namespace) (althing_s2s_outbox_messages{job!=""}) >= 100 unless sum by (job, namespace)
          (rate(althing_s2s_outgoing_stanzas_total{job!="", outcome="sent"}[5m])) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has messages queued for remote servers and has sent none for 30 minutes"
          description: "At least 100 messages are queued, and no remote server is accepting any. The cause is probably local: check DNS, outgoing connections to port 5269, and the certificate, with althing check."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingoutboxesstuck
          runbook: deploy/alerts/README.md#althingoutboxesstuck
      - alert: AlthingWebhookLag
        # Not by instance: another node may take the webhook over.
        expr: >-
          max by (job, namespace) (althing_webhook_lag_seconds{job!=""}) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Webhook delivery from {{ $labels.job }} is more than 5 minutes behind"
          description: "Nothing is lost yet. althing webhook list names the webhook and its last error; without an error, the endpoint is too slow, or a replay is under way."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingwebhooklag
          runbook: deploy/alerts/README.md#althingwebhooklag
      - alert: AlthingWebhookGap
        expr: >-
          sum by (job, namespace) (increase(althing_webhook_gaps_total{job!=""}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "Events of {{ $labels.job }} were deleted before a webhook received them"
          description: "An application has missed events; althing webhook list shows which one."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingwebhookgap
          runbook: deploy/alerts/README.md#althingwebhookgap
      - alert: AlthingCertificateExpires
        expr: >-
          (althing_tls_certificate_expiry_timestamp_seconds{job!=""} > 0) - time() < 7 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The client-facing certificate on {{ $labels.instance }} expires in less than 7 days"
          description: "Clients and remote servers will refuse to connect when it expires. Its renewal has failed or is due."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingcertificateexpires
          runbook: deploy/alerts/README.md#althingcertificateexpires
      - alert: AlthingClusterCertificateExpires
        expr: >-
          (althing_cluster_certificate_expiry_timestamp_seconds{job!=""} > 0) - time() < 14 * 24 * 3600
        for: 1h
        labels: { severity: critical }
        annotations:
          summary: "The cluster certificate on {{ $labels.instance }} expires in less than 14 days"
          description: "Peers will reject this node once it expires. Run althing cert cluster again with the same --dir and names: it replaces certificates that expire within 30 days."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingclustercertificateexpires
          runbook: deploy/alerts/README.md#althingclustercertificateexpires

  - name: althing.store
    rules:
      - alert: AlthingStorageErrors
        expr: >-
          increase(althing_storage_errors_total{job!=""}[5m]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Store reads or writes are failing on {{ $labels.instance }}"
          description: "The disk has failed, data is damaged, or the store's queue is full; the log says which."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageerrors
          runbook: deploy/alerts/README.md#althingstorageerrors
      - alert: AlthingStorageUnavailable
        # A few requests get no result while a node starts or the leader changes. A database that is away has its own alerts.
        expr: >-
          rate(althing_storage_unavailable_total{job!=""}[5m]) > 0.1
          unless on (job, namespace, instance) althing_database_up{job!=""} == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The store is not responding to {{ $labels.instance }}"
          description: "Reads and writes on this node keep timing out. See AlthingLinkDown, AlthingRaftFollowerLag and AlthingStorageFull."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageunavailable
          runbook: deploy/alerts/README.md#althingstorageunavailable
      - alert: AlthingStorageFull
        expr: >-
          althing_storage_full{job!=""} > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "Less than storage.reserve_mib is free. Expand the volume; never delete files in the data directory."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragefull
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
          description: "At the rate of the last six hours, the store will soon refuse new data. Expand the volume."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragefillsup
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
          description: "Write latency is mostly fsync time. Give the node a dedicated disk, preferably with power-loss protection."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstorageslow
          runbook: deploy/alerts/README.md#althingstorageslow
      - alert: AlthingStorageQueueLong
        expr: >-
          althing_storage_queue_commands{job!=""} > 8192
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The write queue of {{ $labels.instance }} is half full"
          description: "The disk cannot keep up (AlthingStorageSlow). When the queue is full, requests are refused with resource-constraint."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoragequeuelong
          runbook: deploy/alerts/README.md#althingstoragequeuelong
      - alert: AlthingStoreIsTheLimit
        # As in the health condition: on most nodes, a quarter of the chats wait half a second for their commit.
        expr: >-
          count by (job, namespace) (increase(althing_chat_stage_seconds_count{job!="", stage="commit"}[5m]) * 0.75
          >= ignoring (le) increase(althing_chat_stage_seconds_bucket{job!="", stage="commit", le="0.5"}[5m])
          and increase(althing_chat_stage_seconds_count{job!="", stage="commit"}[5m]) >= 20) * 2
          > count by (job, namespace) (althing_chat_stage_seconds_count{job!="", stage="commit"})
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Chats on most nodes of {{ $labels.job }} are waiting for the store"
          description: "More nodes do not make commits faster. Give the store or the database faster disks or more CPU. Run althing health, and see docs/operators/sizing.md."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingstoreisthelimit
      - alert: AlthingBackupOld
        # A server that has never had `althing backup` may be saved in another way.
        expr: >-
          time() - max by (job, namespace) (althing_last_backup_timestamp_seconds{job!=""} > 0) > 2 * 24 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than 2 days old"
          description: "No backup has succeeded for two days. Run althing health, or check the log of your timer or CronJob."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbackupold
          runbook: deploy/alerts/README.md#althingbackupold
      - alert: AlthingBackupPointOverdue
        # Backups without a point in each minute have a limit of two days, which AlthingBackupOld covers.
        expr: >-
          time() - max by (job, namespace) (althing_backup_restorable_timestamp_seconds{job!=""} > 0)
          > (max by (job, namespace) (althing_backup_restorable_max_age_seconds{job!=""} > 0) < 2 * 24 * 3600)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The newest restorable point of {{ $labels.job }} is overdue"
          description: "Continuous backups have written no point for at least ten minutes. Run althing backup list, and check the destination."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingbackuppointoverdue
          runbook: deploy/alerts/README.md#althingbackuppointoverdue
      - alert: AlthingDirectoryFailing
        expr: >-
          max by (job, namespace) (althing_directories_failing{job!=""}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} cannot synchronize with a directory"
          description: "Users who have left may keep their sessions and permissions. althing directory status shows the cause."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdirectoryfailing
      - alert: AlthingFileCopiesMissing
        # A new replica may copy for hours. That is healthy while the number falls.
        expr: >-
          althing_file_copies_missing{job!=""} > 0 unless delta(althing_file_copies_missing{job!=""}[10m]) < 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is missing copies of uploaded files and is not catching up"
          description: "Some uploaded files are under-replicated. Check this replica's links, its log and its free space: copies need twice storage.reserve_mib."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfilecopiesmissing
          runbook: deploy/alerts/README.md#althingfilecopiesmissing
      - alert: AlthingFilesUnavailable
        expr: >-
          max by (job, namespace) (althing_files_unavailable{job!=""}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Some uploaded files are not on any running node of {{ $labels.job }}"
          description: "These files cannot be downloaded, because only nodes that are down have them."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfilesunavailable
          runbook: deploy/alerts/README.md#althingfilesunavailable
      - alert: AlthingPanic
        # increase() misses a panic before the first scrape.
        expr: >-
          increase(althing_panics_total{job!=""}[1h]) > 0
          or (althing_panics_total{job!=""} > 0 and time() - process_start_time_seconds{job!=""} < 3600)
        labels: { severity: warning }
        annotations:
          summary: "A task on {{ $labels.instance }} has panicked"
          description: "This is a bug. Housekeeping restarts automatically, but a session or request may have failed. Search the log for panicked."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingpanic
      - alert: AlthingJobFailing
        # The slowest jobs retry every 10 minutes. A node that no longer runs a job stops counting failures.
        expr: >-
          increase(althing_job_failures_total{job!=""}[15m]) > 0
          unless changes(althing_job_last_success_timestamp_seconds{job!=""}[15m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "The periodic job {{ $labels.task }} keeps failing on {{ $labels.instance }}"
          description: "Its work, such as deleting expired data, is not being done. The node's log has the error."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingjobfailing
      - alert: AlthingMemoryNearLimit
        expr: >-
          process_resident_memory_bytes{job!=""} / on (job, namespace, instance) group_left ()
          (althing_memory_limit_bytes{job!=""} > 0) > 0.85
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using more than 85% of its memory"
          description: "At the limit, the kernel kills the node and its sessions end. Give it more memory, add nodes, or lower limits.connections."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingmemorynearlimit
          runbook: deploy/alerts/README.md#althingmemorynearlimit
      - alert: AlthingFileDescriptorsNearLimit
        expr: >-
          process_open_fds{job!=""} / process_max_fds{job!=""} > 0.8
          and on (job, namespace, instance) althing_build_info{job!=""}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is using more than 80% of its file descriptors"
          description: "Each connection needs one. Raise the hard limit on open files (for containers, in the runtime), or add nodes."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingfiledescriptorsnearlimit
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
          description: "Logins are failing and messages cannot be stored. Each node logs the reason."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseunavailable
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
          description: "This node is not ready, and its connected clients get errors. Check its network, its password file and pg_hba.conf, and whether the database has reached max_connections."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingnodewithoutdatabase
          runbook: deploy/alerts/README.md#althingnodewithoutdatabase
      - alert: AlthingDatabaseFull
        # A node knows it only for some seconds after a refused change.
        expr: >-
          max by (job, namespace) (max_over_time(althing_database_full{job!=""}[5m])) == 1
        labels: { severity: critical }
        annotations:
          summary: "The database disk of {{ $labels.job }} is full"
          description: "New messages, accounts and contacts are refused. Expand the database disk; never delete files in pg_wal."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabasefull
          runbook: deploy/alerts/README.md#althingdatabasefull
      - alert: AlthingDatabaseLostCommits
        expr: >-
          sum by (job, namespace) (increase(althing_database_lost_commits_total{job!=""}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "The database of {{ $labels.job }} has lost acknowledged data"
          description: "The database has lost committed transactions: a lagging standby was promoted, a backup was restored, or it crashed before flushing."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaselostcommits
          runbook: deploy/alerts/README.md#althingdatabaselostcommits
      - alert: AlthingDatabaseNotDurable
        # After a failover, the new primary needs some minutes to get a synchronous standby.
        expr: >-
          min by (job, namespace) (althing_database_durable{job!=""}) == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A database crash or failover could lose data that {{ $labels.job }} has acknowledged"
          description: "Nothing is lost yet. fsync or synchronous_commit is off, or all standbys are asynchronous; the log says which."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabasenotdurable
          runbook: deploy/alerts/README.md#althingdatabasenotdurable
      - alert: AlthingDatabaseRetries
        expr: >-
          rate(althing_database_retries_total{job!=""}[5m]) > 0.1
          and on (job, namespace, instance) max_over_time(althing_database_up{job!=""}[5m]) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Database transactions on {{ $labels.instance }} keep failing"
          description: "Messages are delayed and may bounce, usually because of lock timeouts. Look in pg_stat_activity for a long transaction, VACUUM FULL or REINDEX on the tables althing_*, and for commits that wait for a standby."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseretries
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
          description: "The write connection breaks about once a minute or more often. Nothing is lost, but messages are delayed."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingdatabaseconnectionflapping
          runbook: deploy/alerts/README.md#althingdatabaseconnectionflapping

  # Every condition of `althing health` alerts with its severity, including those that later releases add.
  - name: althing.conditions
    rules:
      - record: job:althing_health_condition:max
        # As in `althing health`, a node without a lease reports no outage while other nodes are serving.
        expr: >-
          max by (job, namespace, condition) (althing_health_condition{job!=""}
          unless (althing_health_condition{job!="", condition=~"quorum|database"} == 3
          and on (job, namespace, instance) althing_cluster_serving{job!=""} == 0
          and on (job, namespace) job:althing:available{job!=""} == 1))

      # These rules only prevent a second alert for one cause: a condition needs no entry here.
      # A critical condition is covered only while a critical alert is firing, and a warning also while an alert is pending.
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertstate="firing",
          alertname=~"Althing(RaftNoLeader|RaftQuorumLost|TooFewCopies|NobodyServes)"})
        labels: { condition: quorum, severity: critical }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertstate="firing", alertname="AlthingNobodyServes"})
        labels: { condition: node, severity: critical }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertstate="firing",
          alertname=~"Althing(DatabaseUnavailable|DatabaseFull)"})
        labels: { condition: database, severity: critical }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertstate="firing", alertname="AlthingStorageFull"})
        labels: { condition: disk, severity: critical }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertstate="firing", alertname="AlthingStorageErrors"})
        labels: { condition: store, severity: critical }
      - record: job:althing_health_condition:covered
        # In a rollout, one node after the other is away. So the five minutes begin again when a node starts.
        expr: >-
          group by (job, namespace) (ALERTS{job!="",
          alertname=~"Althing(RaftNoFaultTolerance|ReplicaStuck|MemberMissing|NodeUnreachable|NodeNotServing|LinkDown)"}
          or instance:althing:uptime_seconds{job!=""} < 120)
        labels: { condition: replicas, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname=~"Althing(NodeUnreachable|NodeNotServing|LinkDown)"}
          or instance:althing:uptime_seconds{job!=""} < 120)
        labels: { condition: node, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname=~"Althing(DatabaseLostCommits|DatabaseNotDurable)"})
        labels: { condition: database, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingCertificateExpires"})
        labels: { condition: certificate, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingClusterCertificateExpires"})
        labels: { condition: node_certificate, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname=~"Althing(BackupOld|BackupPointOverdue)"})
        labels: { condition: backup, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingReloadFailed"})
        labels: { condition: reload, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingWebhookLag"})
        labels: { condition: webhook, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingDirectoryFailing"})
        labels: { condition: directory, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingJobFailing"})
        labels: { condition: job, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="",
          alertname=~"Althing(Panic|AccountSourceFails|FilesUnavailable|WebhookGap)"})
        labels: { condition: task, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="",
          alertname=~"Althing(ChatBudgetFastBurn|ChatsStuck|ChatStageSlow|ReplicaFlushSlow)"})
        labels: { condition: slowness, severity: warning }
      - record: job:althing_health_condition:covered
        expr: >-
          group by (job, namespace) (ALERTS{job!="", alertname="AlthingConnectionsNearLimit"})
        labels: { condition: capacity, severity: warning }
      - record: job:althing_health_condition:covered
        # The condition outlasts the alerts by some minutes.
        expr: >-
          group by (job, namespace) (max_over_time(ALERTS{job!="",
          alertname=~"Althing(ChatBudgetFastBurn|ChatBudgetSlowBurn|LoginBudgetFastBurn|LoginBudgetSlowBurn)"}[15m]))
        labels: { condition: objective, severity: warning }

      - alert: AlthingCriticalCondition
        # The alerts for an outage fire within one minute, and then cover their condition.
        expr: >-
          job:althing_health_condition:max{job!=""} == 3
          unless on (job, namespace, condition) job:althing_health_condition:covered{job!="", severity="critical"}
          unless on (job, namespace) job:althing:first_start{job!=""}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The health condition {{ $labels.condition }} of {{ $labels.job }} is critical"
          description: "Users are affected now. Run althing health to see the problem and its fix."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingcriticalcondition
      - alert: AlthingNeedsAttention
        # This includes a condition that is repeatedly critical, but too briefly for AlthingCriticalCondition.
        expr: >-
          job:althing_health_condition:max{job!=""} >= 2
          unless min_over_time(job:althing_health_condition:max{job!=""}[2m]) == 3
          unless on (job, namespace, condition) job:althing_health_condition:covered{job!=""}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The health condition {{ $labels.condition }} needs attention"
          description: "Run althing health to see the problem and its fix."
          runbook_url: https://example.invalid/althing/deploy/alerts/README.html#althingneedsattention
